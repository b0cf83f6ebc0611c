//! Several pools with a server of the same name, which may or may not belong to the group of that name.

use cfgserver_agent::{ApplyOutcome, Config, RoutingTable};

use super::folder::{AgentFolder, at, moved, open, table};

/// Both pools have a server `one`.
const SHARED_NAME: &str = "\
users:
  listen: 127.0.0.1:33101
  servers:
   - 10.0.0.1:6379:1 one
sessions:
  listen: 127.0.0.1:33102
  servers:
   - 10.0.0.2:6379:1 one
";

fn folder_with(text: &str) -> AgentFolder {
    let folder = AgentFolder::new();
    folder.write("proxy.yml", text);
    folder
}

/// A table with the primary and all members of group `one`.
fn listed(primary: &str, version: u64, members: &[&str]) -> RoutingTable {
    let mut table = table(&[("one", primary, version, &[])]);
    let members = members.iter().map(|member| at(member)).collect();
    table.members.insert("one".to_owned(), members);
    table
}

async fn unfollowed(config: &Config, table: &RoutingTable) -> Vec<String> {
    let mut output = open(config).await;
    output.start(table).await;
    let status = output.status();
    let servers = status.unfollowed.into_iter();
    servers.map(|server| format!("{}: {}", server.server, server.reason)).collect()
}

#[tokio::test]
async fn servers_of_several_pools_follow_one_group_if_both_are_members() {
    let folder = folder_with(SHARED_NAME);
    let mut output = open(&folder.restarted("")).await;
    assert_eq!(output.needed().members, ["one".to_owned()].into());
    let both = listed("10.0.0.2:6379", 2, &["10.0.0.1:6379", "10.0.0.2:6379"]);
    assert_eq!(moved(&output.start(&both).await), ["users/one 10.0.0.1:6379 10.0.0.2:6379"]);
    let replaced = listed("10.0.0.3:6379", 3, &["10.0.0.3:6379"]);
    let moves = moved(&output.apply(&replaced).await);
    assert_eq!(moves, ["users/one 10.0.0.2:6379 10.0.0.3:6379", "sessions/one 10.0.0.2:6379 10.0.0.3:6379"]);
}

#[tokio::test]
async fn a_server_that_is_no_member_keeps_its_address_until_its_group_is_configured() {
    let template = SHARED_NAME.replace("10.0.0.2", "10.7.7.7");
    let folder = folder_with(&template);
    let table = listed("10.0.0.3:6379", 2, &["10.0.0.1:6379", "10.0.0.3:6379"]);
    let servers = unfollowed(&folder.restarted(""), &table).await;
    assert_eq!(folder.read("proxy.yml"), template.replace("10.0.0.1", "10.0.0.3"));
    assert_eq!(servers.len(), 1, "{servers:?}");
    assert!(
        servers[0].starts_with("sessions/one: 10.7.7.7:6379 was never a member of group one")
            && servers[0].contains("\"sessions/one\" = \"GROUP\""),
        "{servers:?}"
    );
    // A mapping without the pool is ambiguous.
    let servers = unfollowed(&folder.restarted("[groups]\none = \"one\""), &table).await;
    assert_eq!(servers.len(), 1, "{servers:?}");
    let servers = unfollowed(&folder.restarted("[groups]\n\"sessions/one\" = \"one\""), &table).await;
    assert_eq!(servers, [""; 0]);
    assert_eq!(folder.read("proxy.yml").matches("10.0.0.3:6379:1 one").count(), 2);
}

#[tokio::test]
async fn a_server_that_is_mapped_once_follows_in_every_pool() {
    let replaced = listed("10.0.0.3:6379", 2, &["10.0.0.3:6379"]);
    // An instance that has left the group since, and placeholders.
    for (users, sessions) in [("10.0.0.9:6379", "10.0.0.9:6379"), ("127.0.0.1:1", "0.0.0.0:6379")] {
        let template = SHARED_NAME.replace("10.0.0.1:6379", users).replace("10.0.0.2:6379", sessions);
        let folder = folder_with(&template);
        let config = folder.restarted("output = \"out.yml\"\n[groups]\none = \"one\"");
        assert_eq!(unfollowed(&config, &replaced).await, [""; 0]);
        assert_eq!(folder.read("out.yml").matches("10.0.0.3:6379:1 one").count(), 2);
    }
}

#[tokio::test]
async fn former_members_are_known_after_a_restart_of_the_agent() {
    let folder = folder_with(SHARED_NAME);
    let config = folder.restarted("");
    let both = listed("10.0.0.2:6379", 2, &["10.0.0.1:6379", "10.0.0.2:6379"]);
    unfollowed(&config, &both).await;
    // A deployment restores the first file after both hosts were replaced.
    folder.write("proxy.yml", SHARED_NAME);
    let replaced = listed("10.0.0.5:6379", 9, &["10.0.0.5:6379"]);
    assert_eq!(unfollowed(&config, &replaced).await, [""; 0]);
    assert_eq!(folder.read("proxy.yml").matches("10.0.0.5:6379:1 one").count(), 2);
}

#[tokio::test]
async fn a_server_stays_undecided_until_the_members_are_listed() {
    let folder = folder_with(SHARED_NAME);
    let mut output = open(&folder.restarted("output = \"out.yml\"")).await;
    // The saved state has the primary, but not the members.
    let kept = table(&[("one", "10.0.0.1:6379", 2, &[])]);
    moved(&output.start(&kept).await);
    assert_eq!(folder.read("out.yml"), SHARED_NAME);
    assert_eq!(output.status().unfollowed, [], "the other server is undecided");
    let both = listed("10.0.0.1:6379", 2, &["10.0.0.1:6379", "10.0.0.2:6379"]);
    assert_eq!(moved(&output.apply(&both).await), ["sessions/one 10.0.0.2:6379 10.0.0.1:6379"]);
    assert_eq!(output.apply(&both).await, ApplyOutcome::Unchanged);
}

#[tokio::test]
async fn a_placeholder_follows_the_group_if_the_output_has_a_members_address() {
    let placeholders = SHARED_NAME.replace("10.0.0.1", "127.0.0.1").replace("10.0.0.2", "127.0.0.1");
    let folder = folder_with(&placeholders);
    folder.write("out.yml", &placeholders.replace("127.0.0.1:6379", "10.0.0.1:6379"));
    let config = folder.restarted("output = \"out.yml\"");
    let members = ["10.0.0.1:6379", "10.0.0.2:6379"];
    assert_eq!(unfollowed(&config, &listed("10.0.0.2:6379", 2, &members)).await, [""; 0]);
    let moved = placeholders.replace("127.0.0.1:6379", "10.0.0.2:6379");
    assert_eq!(folder.read("out.yml"), moved);
    // A new address in the template means another server.
    folder.write("proxy.yml", &placeholders.replacen("127.0.0.1:6379", "10.7.7.7:6379", 1));
    let servers = unfollowed(&config, &listed("10.0.0.2:6379", 2, &members)).await;
    assert_eq!(servers.len(), 1, "{servers:?}");
    assert_eq!(folder.read("out.yml"), moved.replacen("10.0.0.2:6379", "10.7.7.7:6379", 1));
}
