//! BDRP follows its primaries by itself and rewrites its file, but needs a restart to get back lost read replicas.

use std::time::Duration;

use cfgserver_agent::{ApplyOutcome, Config};

use super::folder::{AgentFolder, moved, open, refused, table};

const TEMPLATE: &str = "\
# comment
sigma:
  listen: 127.0.0.1:33102
  servers:
   - server1
     10.0.0.1:6379:1
     10.0.0.2:6379:1
   - server2
     10.0.0.4:6379:1
";

/// The file as BDRP rewrites it: without comments, with more settings.
fn rewritten(server1: &str) -> String {
    format!(
        "sigma:\n  listen: 127.0.0.1:33102\n  hash: crc16\n  preconnect: false\n  servers:\n   - server1\n{server1}   - \
         server2\n     10.0.0.4:6379:1\n\n"
    )
}

fn folder_with() -> (AgentFolder, Config) {
    let folder = AgentFolder::new();
    folder.write("proxy.yml", TEMPLATE);
    let config = folder.config(
        "[proxy]\nkind = \"bdrp\"\ntemplate = \"proxy.yml\"\noutput = \"out.yml\"\nrestart = [\"./restart\", \"{file}\"]\n\
         [pace]\nsettle-ms = 200\nrefresh-ms = 100\n",
    );
    (folder, config)
}

fn server1(primary: &str, replicas: &[&str]) -> cfgserver_agent::RoutingTable {
    table(&[("sigma-server1", primary, 2, replicas), ("sigma-server2", "10.0.0.4:6379", 1, &[])])
}

#[tokio::test]
async fn a_failover_that_the_proxy_followed_by_itself_needs_no_restart() {
    let (folder, config) = folder_with();
    let mut output = open(&config).await;
    assert_eq!(output.needed().groups, ["sigma-server1", "sigma-server2"].map(str::to_owned).into());
    moved(&output.start(&server1("10.0.0.1:6379", &["10.0.0.2:6379"])).await);
    assert_eq!((folder.read("out.yml").as_str(), folder.count("restarted")), (TEMPLATE, 1));
    // BDRP replaced the entry of the promoted replica: the new primary now serves the reads too.
    let switched = rewritten("     10.0.0.2:6379:1\n     10.0.0.2:6379:1\n");
    folder.write("out.yml", &switched);
    assert_eq!(output.apply(&server1("10.0.0.2:6379", &[])).await, ApplyOutcome::Unchanged);
    assert_eq!((folder.read("out.yml"), folder.count("restarted")), (switched, 1));
}

#[tokio::test]
async fn lost_read_replicas_come_back_with_one_restart() {
    let (folder, config) = folder_with();
    let mut output = open(&config).await;
    output.start(&server1("10.0.0.1:6379", &["10.0.0.2:6379"])).await;
    folder.write("out.yml", &rewritten("     10.0.0.2:6379:1\n     10.0.0.2:6379:1\n"));
    let whole = server1("10.0.0.2:6379", &["10.0.0.1:6379"]);
    assert_eq!(output.apply(&whole).await, ApplyOutcome::Unchanged, "the switch itself");
    while !output.template_changed().await {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(moved(&output.apply(&whole).await), [""; 0], "no primary moved");
    let expected = TEMPLATE.replace("10.0.0.1:6379:1\n     10.0.0.2:6379:1", "10.0.0.2:6379:1\n     10.0.0.1:6379:1");
    assert_eq!((folder.read("out.yml"), folder.count("restarted")), (expected, 2));
    assert_eq!(output.apply(&whole).await, ApplyOutcome::Unchanged);
}

#[tokio::test]
async fn a_replica_that_reconnects_after_a_switch_stays_in_the_read_list_for_a_while() {
    let (folder, config) = folder_with();
    let mut output = open(&config).await;
    output.start(&server1("10.0.0.1:6379", &["10.0.0.3:6379"])).await;
    folder.write("out.yml", &rewritten("     10.0.0.2:6379:1\n     10.0.0.3:6379:1\n"));
    let mut unlinked = server1("10.0.0.2:6379", &[]);
    let members = ["10.0.0.3:6379".parse().unwrap()].into();
    unlinked.members.insert("sigma-server1".to_owned(), members);
    assert_eq!(output.apply(&unlinked).await, ApplyOutcome::Unchanged);
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(output.template_changed().await);
    moved(&output.apply(&unlinked).await);
    assert!(!folder.read("out.yml").contains("10.0.0.3"));
}

#[tokio::test]
async fn a_replica_that_has_left_the_group_with_a_switch_leaves_the_read_list_at_once() {
    let (folder, config) = folder_with();
    let mut output = open(&config).await;
    output.start(&server1("10.0.0.1:6379", &["10.0.0.3:6379"])).await;
    folder.write("out.yml", &rewritten("     10.0.0.2:6379:1\n     10.0.0.3:6379:1\n"));
    moved(&output.apply(&server1("10.0.0.2:6379", &[])).await);
    assert!(!folder.read("out.yml").contains("10.0.0.3"));
}

#[tokio::test]
async fn an_edited_template_replaces_the_rewritten_file() {
    let (folder, config) = folder_with();
    let table = server1("10.0.0.1:6379", &["10.0.0.2:6379"]);
    let mut output = open(&config).await;
    output.start(&table).await;
    folder.write("out.yml", &rewritten("     10.0.0.1:6379:1\n     10.0.0.2:6379:1\n"));
    assert_eq!(output.apply(&table).await, ApplyOutcome::Unchanged);
    output.stop().await;
    let edited = format!("{TEMPLATE}  timeout: 400\n");
    folder.write("proxy.yml", &edited);
    // Edited while no agent ran.
    let mut next = open(&config).await;
    moved(&next.start(&table).await);
    assert_eq!((folder.read("out.yml"), folder.count("restarted")), (edited, 2));
}

#[tokio::test]
async fn a_proxy_that_overwrites_the_new_file_is_restarted_again() {
    let (folder, config) = folder_with();
    let old = rewritten("     10.0.0.1:6379:1\n     10.0.0.2:6379:1\n");
    let mut output = open(&config).await;
    output.start(&server1("10.0.0.1:6379", &["10.0.0.2:6379"])).await;
    folder.write("old.yml", &old);
    folder.script("restart", "cp old.yml out.yml; echo x >> restarted");
    let table = server1("10.0.0.9:6379", &[]);
    let reason = refused(&output.apply(&table).await);
    assert!(reason.contains("overwritten the new file"), "{reason}");
    folder.script("restart", "echo x >> restarted");
    moved(&output.apply(&table).await);
    assert!(folder.read("out.yml").contains("10.0.0.9:6379:1"));
    assert_eq!(output.apply(&table).await, ApplyOutcome::Unchanged);
}

#[tokio::test]
async fn an_ipv6_primary_is_refused_without_blocking_other_servers() {
    let (folder, config) = folder_with();
    folder.write("proxy.yml", &TEMPLATE.replace("10.0.0.4:6379:1", "10.0.0.4:6379:1\n     10.0.0.5:6379:1"));
    let mut output = open(&config).await;
    let table = table(&[
        ("sigma-server1", "[::1]:6379", 2, &[]),
        ("sigma-server2", "10.0.0.5:6379", 2, &["10.0.0.4:6379", "[::1]:1"]),
    ]);
    assert_eq!(moved(&output.start(&table).await), ["sigma/server2 10.0.0.4:6379 10.0.0.5:6379"]);
    assert_eq!(folder.read("out.yml"), TEMPLATE.replace("10.0.0.4:6379:1", "10.0.0.5:6379:1\n     10.0.0.4:6379:1"));
    let stuck = output.status().stuck;
    assert_eq!(stuck.len(), 1);
    assert!(stuck[0].server == "sigma/server1" && stuck[0].reason.contains("IPv6"), "{stuck:?}");
}
