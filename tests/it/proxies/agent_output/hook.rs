//! The hook runs for each change, and is repeated until it succeeds with the newest one.

use super::folder::{AgentFolder, eventually, open, table};

const HOOK: &str = "[hook]\ncommand = [\"./hook\"]\ngroups = [\"g\", \"h\"]\ntimeout-ms = 500\n";

fn lines(folder: &AgentFolder) -> Vec<serde_json::Value> {
    let text = folder.read("documents");
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[tokio::test]
async fn the_hook_gets_one_document_for_each_change() {
    let folder = AgentFolder::new();
    folder.script("hook", "cat >> documents");
    let config = folder.config(HOOK);
    let mut output = open(&config).await;
    assert_eq!(output.needed().groups, ["g", "h"].map(str::to_owned).into());
    output.start(&table(&[])).await;
    eventually("no change is pending", || !output.status().hook.unwrap().pending).await;
    output.apply(&table(&[("g", "10.0.0.1:1", 5, &["10.0.0.2:2"]), ("x", "10.0.0.1:1", 5, &[])])).await;
    assert!(output.status().hook.unwrap().pending, "at once");
    eventually("the hook has run", || lines(&folder).len() == 1).await;
    let expected = r#"{"changes":[{"from":null,"group":"g","server":null,"to":"10.0.0.1:1","version":5}],"cluster":"c","groups":{"g":{"primary":"10.0.0.1:1","replicas":["10.0.0.2:2"],"version":5}}}"#;
    assert_eq!(lines(&folder)[0], serde_json::from_str::<serde_json::Value>(expected).unwrap());
    let moved = table(&[("g", "10.0.0.2:2", 6, &[]), ("h", "10.0.0.3:3", 6, &[])]);
    output.apply(&moved).await;
    eventually("the hook has run for the new primary", || lines(&folder).len() == 2).await;
    let changes = lines(&folder)[1]["changes"].clone();
    assert_eq!(changes[0]["from"], "10.0.0.1:1");
    assert_eq!(changes[0]["to"], "10.0.0.2:2");
    assert_eq!(changes[1]["group"], "h");
    eventually("the hook has succeeded", || !output.status().hook.unwrap().pending).await;
    output.stop().await;
    // The next agent continues after the last document.
    let mut next = open(&config).await;
    next.start(&moved).await;
    let only_replicas = table(&[("g", "10.0.0.2:2", 7, &["10.0.0.1:1"]), ("h", "10.0.0.3:3", 6, &[])]);
    next.apply(&only_replicas).await;
    eventually("the hook has run for the new replicas", || lines(&folder).len() == 3).await;
    assert_eq!(lines(&folder)[2]["changes"], serde_json::json!([]));
    assert_eq!(lines(&folder)[2]["groups"]["g"]["replicas"][0], "10.0.0.1:1");
}

#[tokio::test]
async fn changes_during_failures_are_combined_into_one_document() {
    let folder = AgentFolder::new();
    folder.script("hook", "cat > last; echo x >> calls; test -f good && cat last >> documents");
    let mut output = open(&folder.config(HOOK)).await;
    output.start(&table(&[("g", "10.0.0.1:1", 1, &[])])).await;
    eventually("failed once", || output.status().hook.unwrap().fault.is_some()).await;
    let fault = output.status().hook.unwrap().fault.unwrap();
    assert!(fault.contains("code 1"), "{fault}");
    for version in 2..50 {
        output.apply(&table(&[("g", &format!("10.0.0.1:{version}"), version, &[])])).await;
    }
    folder.write("good", "");
    eventually("the hook has succeeded", || !output.status().hook.unwrap().pending).await;
    let documents = lines(&folder);
    assert_eq!(documents.len(), 1);
    assert_eq!(documents[0]["changes"][0]["to"], "10.0.0.1:49");
    assert_eq!(documents[0]["changes"][0]["from"], serde_json::Value::Null);
    assert!(folder.count("calls") < 5);
    let status = output.status().hook.unwrap();
    assert!(status.fault.is_none() && status.last_success.is_some());
}

#[tokio::test]
async fn a_change_that_is_reverted_before_the_hook_succeeds_is_no_fault() {
    let folder = AgentFolder::new();
    folder.script("hook", "test -f good && cat >> documents");
    folder.write("good", "");
    let first = table(&[("g", "10.0.0.1:1", 1, &["10.0.0.2:2"])]);
    let mut output = open(&folder.config(HOOK)).await;
    output.start(&first).await;
    eventually("the hook has run", || !output.status().hook.unwrap().pending).await;
    std::fs::remove_file(folder.path("good")).unwrap();
    output.apply(&table(&[("g", "10.0.0.1:1", 2, &[])])).await;
    eventually("failed", || output.status().hook.unwrap().fault.is_some()).await;
    output.apply(&table(&[("g", "10.0.0.1:1", 3, &["10.0.0.2:2"])])).await;
    eventually("no change is pending", || !output.status().hook.unwrap().pending).await;
    assert_eq!(output.status().hook.unwrap().fault, None);
    assert_eq!(lines(&folder).len(), 1);
}

#[tokio::test]
async fn a_hook_that_hangs_is_killed_with_its_children() {
    let folder = AgentFolder::new();
    folder.script("hook", "sleep 600 & echo $! > pid; wait");
    let mut output = open(&folder.config(HOOK)).await;
    output.start(&table(&[("g", "10.0.0.1:1", 1, &[])])).await;
    eventually("the time limit is over", || {
        let fault = output.status().hook.unwrap().fault.unwrap_or_default();
        fault.contains("took longer than 500 ms")
    })
    .await;
    let pid = folder.read("pid").trim().to_owned();
    eventually("the child has ended", || {
        let command = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        !command.contains("sleep")
    })
    .await;
}

#[tokio::test]
async fn with_a_proxy_the_document_has_the_servers_of_its_file() {
    let folder = AgentFolder::new();
    folder.script("hook", "cat >> documents");
    let mut output = open(&folder.restarted("[hook]\ncommand = [\"./hook\"]\n")).await;
    output.start(&table(&[("one", "10.0.0.1:6379", 1, &[]), ("other", "10.0.0.1:1", 1, &[])])).await;
    eventually("the hook has run", || lines(&folder).len() == 1).await;
    let document = lines(&folder)[0].clone();
    assert_eq!(document["changes"][0]["server"], "alpha/one");
    assert_eq!(document["groups"].as_object().unwrap().len(), 1);
}
