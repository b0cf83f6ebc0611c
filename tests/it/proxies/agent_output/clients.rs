//! The list of clients that BDRP reads, beside its file.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use cfgserver_agent::{ApplyOutcome, Config, RoutingTable, TrackedTopology};
use serde_json::json;

use super::folder::{AgentFolder, moved, open, refused};
use super::followed::{THREE, TWO, document, known};

const POOL: &str =
    "alpha:\n  listen: 127.0.0.1:33101\n  servers:\n   - one\n     10.0.0.1:6379:1\n   - two\n     10.0.0.2:6379:1\n";

fn with_clients(mut document: TrackedTopology, clients: serde_json::Value) -> TrackedTopology {
    document.clients = serde_json::from_value(clients).unwrap();
    document
}

fn clients(version: u64, clients: serde_json::Value) -> RoutingTable {
    known(with_clients(document(version, "fnv1a_64", &TWO), clients))
}

/// The restart script keeps the list that the new process finds.
fn folder_with(more: &str) -> (AgentFolder, Config) {
    let folder = AgentFolder::new();
    folder.write("proxy.yml", POOL);
    folder.script("restart", "cp clients found; echo x >> restarted");
    let config = folder.config(&format!(
        "[proxy]\nkind = \"bdrp\"\ntemplate = \"proxy.yml\"\noutput = \"out.yml\"\nrestart = [\"./restart\"]\n{more}\n"
    ));
    (folder, config)
}

/// The list without its head.
fn list(folder: &AgentFolder, name: &str) -> String {
    let text = folder.read(name);
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    lines.collect::<Vec<_>>().join(", ")
}

#[tokio::test]
async fn bdrp_starts_with_its_clients_and_needs_no_restart_for_others() {
    let (folder, config) = folder_with("clients-file = \"clients\"");
    let mut output = open(&config).await;
    moved(&output.start(&clients(5, json!({"10.9.0.7": "r", "10.1.0.0/30": "rw"}))).await);
    let all = "10.1.0.0 rw, 10.1.0.1 rw, 10.1.0.2 rw, 10.1.0.3 rw, 10.9.0.7 r";
    assert_eq!((list(&folder, "found").as_str(), folder.read("bns").as_str()), (all, ""));
    assert!(folder.names().contains(&"bns".to_owned()), "without it BDRP refuses everybody");
    assert!(folder.read("clients").lines().all(|line| line.len() < 99), "BDRP cuts longer lines in two");

    // BDRP compares the dates in whole seconds.
    let date = || fs::metadata(folder.path("clients")).unwrap().mtime();
    let before = date();
    folder.write("bns", "service.of.the.operator r\n");
    let fewer = clients(6, json!({"10.9.0.7": "w"}));
    assert_eq!(output.apply(&fewer).await, ApplyOutcome::Unchanged);
    assert_eq!((list(&folder, "clients").as_str(), folder.count("restarted")), ("10.9.0.7 w", 1));
    let after = date();
    assert!(after > before);
    assert_eq!(output.apply(&fewer).await, ApplyOutcome::Unchanged);
    assert_eq!((date(), folder.count("bns")), (after, 1), "nothing new is written");

    // A new server waits for the permission of the cluster, and the clients do not.
    let planned = with_clients(document(7, "fnv1a_64", &THREE), json!({"10.9.0.8": "r"}));
    assert_eq!(output.apply(&known(planned)).await, ApplyOutcome::Unchanged);
    assert!(output.status().pools["alpha"].waits);
    assert_eq!(list(&folder, "clients"), "10.9.0.8 r");
}

#[tokio::test]
async fn a_list_that_cannot_be_made_stays_as_it_is() {
    let (folder, config) = folder_with("clients-file = \"clients\"\n[pools]\nbeta = \"beta\"");
    folder.write("proxy.yml", &format!("{POOL}{}", POOL.replace("alpha", "beta").replace("33101", "33102")));
    let both = |version: u64, beta: serde_json::Value| {
        let mut table = clients(version, json!({"10.9.0.7": "r"}));
        let mut other = with_clients(document(version, "fnv1a_64", &TWO), beta);
        other.pool = "beta".to_owned();
        table.pools.insert("beta".to_owned(), Arc::new(other));
        table
    };
    let mut output = open(&config).await;
    moved(&output.start(&both(5, json!({"10.9.0.7": "r"}))).await);
    assert_eq!(output.status().fault, None);
    for (version, beta, fault) in [
        (6, json!({"10.9.0.7": "rw"}), "pools alpha and beta have different clients"),
        (7, json!({}), "pools alpha and beta have different clients"),
    ] {
        let reason = refused(&output.apply(&both(version, beta)).await);
        assert!(reason.contains("clients is left unchanged: ") && reason.contains(fault), "{reason}");
        assert_eq!((output.status().fault, list(&folder, "clients").as_str()), (Some(reason), "10.9.0.7 r"));
    }
    assert_eq!(output.apply(&both(8, json!({"10.9.0.7": "r"}))).await, ApplyOutcome::Unchanged);
    assert_eq!((output.status().fault, folder.count("restarted")), (None, 1));
}

#[tokio::test]
async fn a_proxy_gets_its_new_addresses_also_without_its_clients() {
    let (folder, config) = folder_with("clients-file = \"missing/clients\"");
    folder.script("restart", "echo x >> restarted");
    let mut output = open(&config).await;
    let table = clients(5, json!({"10.9.0.7": "r"}));
    moved(&output.start(&table).await);
    assert!(output.status().fault.unwrap().contains("missing/bns, which BDRP needs"));
    assert!(output.template_changed().await, "the list is tried again soon");
    assert!(refused(&output.apply(&table).await).contains("missing/clients is left unchanged"));
    fs::create_dir(folder.path("missing")).unwrap();
    assert_eq!(output.apply(&table).await, ApplyOutcome::Unchanged);
    assert_eq!((list(&folder, "missing/clients").as_str(), folder.count("restarted")), ("10.9.0.7 r", 1));
}

#[tokio::test]
async fn nothing_is_written_where_the_operator_names_no_file() {
    let (folder, config) = folder_with("");
    folder.script("restart", "echo x >> restarted");
    let mut output = open(&config).await;
    moved(&output.start(&clients(5, json!({"10.9.0.7": "r"}))).await);
    assert_eq!(output.status().fault, None);
    let names = folder.names();
    assert!(!names.iter().any(|name| name == "clients" || name == "bns"), "{names:?}");
}
