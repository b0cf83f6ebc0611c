//! Edits of the template while the agent runs.

use cfgserver_agent::{ApplyOutcome, ProxyOutput};
use cfgserver_io::clock::Clock;
use cfgserver_io::tasks::Tasks;

use super::folder::{AgentFolder, TEMPLATE, moved, one_at, open, refused, unchanged};

#[tokio::test]
async fn an_edited_template_restarts_the_proxy_with_a_new_file() {
    let folder = AgentFolder::new();
    let mut output = open(&folder.restarted("output = \"out.yml\"")).await;
    output.start(&unchanged()).await;
    assert!(!output.template_changed().await);
    let more = format!("{TEMPLATE}   - 10.0.0.3:6379:1 three\n");
    folder.write("proxy.yml", &more);
    assert!(output.template_changed().await);
    assert!(!output.template_changed().await);
    assert!(output.needed().groups.contains("three"));
    moved(&output.apply(&unchanged()).await);
    assert_eq!((folder.read("out.yml"), folder.count("restarted")), (more, 2));
}

#[tokio::test]
async fn an_edit_in_place_is_checked_and_restarts_the_proxy_once() {
    let folder = AgentFolder::new();
    let mut output = open(&folder.restarted("")).await;
    output.start(&unchanged()).await;
    let edited = TEMPLATE.replace("redis: true", "redis: true\n  timeout: 400");
    folder.write("proxy.yml", &edited);
    assert!(output.template_changed().await);
    moved(&output.apply(&unchanged()).await);
    assert_eq!(output.apply(&unchanged()).await, ApplyOutcome::Unchanged);
    assert_eq!((folder.count("checked"), folder.count("restarted")), (1, 1));
    assert_eq!(folder.read("proxy.yml"), edited);
    folder.script("check", "exit 1");
    folder.write("proxy.yml", TEMPLATE);
    refused(&output.apply(&unchanged()).await);
    assert_eq!(folder.count("restarted"), 1, "not with a file that the check refuses");
}

#[tokio::test]
async fn an_edit_that_is_read_while_the_file_is_written_is_reported_once() {
    let folder = AgentFolder::new();
    let mut output = open(&folder.restarted("")).await;
    output.start(&unchanged()).await;
    folder.write("proxy.yml", &format!("{TEMPLATE}   - 10.0.0.3:6379:1 three\n"));
    moved(&output.apply(&one_at("10.0.0.9:7000", 2)).await);
    assert!(output.template_changed().await, "the new group must be looked up");
    assert!(!output.template_changed().await);
    assert!(output.needed().groups.contains("three"));
}

#[tokio::test]
async fn an_invalid_edit_in_place_is_refused_with_its_line_and_not_overwritten() {
    let folder = AgentFolder::new();
    let mut output = open(&folder.restarted("")).await;
    output.start(&unchanged()).await;
    let broken = TEMPLATE.replace("10.0.0.2:6379:1 two", "10.0.0.2:6379 two");
    folder.write("proxy.yml", &broken);
    let reason = refused(&output.apply(&one_at("10.0.0.9:7000", 2)).await);
    assert!(reason.contains("line 8: '10.0.0.2:6379' has no weight"), "{reason}");
    assert_eq!((folder.read("proxy.yml"), folder.count("restarted")), (broken, 0));
    folder.write("proxy.yml", TEMPLATE);
    moved(&output.apply(&one_at("10.0.0.9:7000", 2)).await);
}

#[tokio::test]
async fn an_invalid_template_does_not_stop_address_changes() {
    let folder = AgentFolder::new();
    let config = folder.restarted("output = \"out.yml\"");
    let mut output = open(&config).await;
    output.start(&unchanged()).await;
    folder.write("proxy.yml", "alpha: [");
    assert!(output.template_changed().await);
    moved(&output.apply(&one_at("10.0.0.9:7000", 2)).await);
    assert!(output.status().fault.unwrap().contains("proxy.yml"));
    let last = TEMPLATE.replace("10.0.0.1:6379", "10.0.0.9:7000");
    assert_eq!(folder.read("out.yml"), last);
    output.stop().await;
    // An agent that starts with the invalid template continues with the last file.
    let mut next = open(&config).await;
    assert_eq!(next.start(&one_at("10.0.0.9:7000", 2)).await, ApplyOutcome::Unchanged);
    moved(&next.apply(&one_at("10.0.0.7:7000", 3)).await);
    assert!(next.status().fault.is_some());
    folder.write("proxy.yml", TEMPLATE);
    assert!(next.template_changed().await);
    assert_eq!(next.status().fault, None);
}

#[tokio::test]
async fn an_edit_in_two_steps_is_read_once_complete() {
    let folder = AgentFolder::new();
    let mut output = open(&folder.restarted("output = \"out.yml\"")).await;
    output.start(&unchanged()).await;
    let (first, second) = TEMPLATE.split_at(TEMPLATE.find("   - 10.0.0.2").unwrap());
    let path = folder.path("proxy.yml");
    std::fs::write(&path, first).unwrap();
    let rest = format!("{first}{second}   - 10.0.0.3:6379:1 three\n");
    let (changed, ()) = tokio::join!(output.template_changed(), async {
        tokio::time::sleep(std::time::Duration::from_millis(60)).await;
        std::fs::write(&path, rest).unwrap();
    });
    assert!(changed);
    assert_eq!(output.needed().groups.len(), 3);
}

#[tokio::test]
async fn an_invalid_template_without_an_earlier_output_is_an_error() {
    let folder = AgentFolder::new();
    let config = folder.restarted("output = \"out.yml\"");
    for (text, words) in [("alpha: {", "not YAML"), ("", "no pools")] {
        folder.write("proxy.yml", text);
        let refused = ProxyOutput::open(&config, Clock::start(), Tasks::default()).await;
        let text = refused.err().unwrap().to_string();
        assert!(text.contains("proxy.yml line ") && text.contains(words), "{text}");
    }
    std::fs::remove_file(folder.path("proxy.yml")).unwrap();
    let refused = ProxyOutput::open(&config, Clock::start(), Tasks::default()).await;
    assert!(refused.err().unwrap().to_string().contains("cannot read the template "));
}

#[tokio::test]
async fn servers_without_a_group_are_listed_with_the_reason() {
    let folder = AgentFolder::new();
    let more = "   - /run/a.sock:1 three\n   - 10.0.0.4:6379:1\n";
    folder.write("proxy.yml", &format!("{TEMPLATE}{more}"));
    let config = folder.restarted("[groups]\none = \"orders\"\n\"alpha/two\" = \"bills\"\nfour = \"x\"\n");
    let output = open(&config).await;
    assert_eq!(output.needed().groups, ["bills", "orders"].map(str::to_owned).into());
    let unfollowed: Vec<String> =
        output.status().unfollowed.iter().map(|server| format!("{}: {}", server.server, server.reason)).collect();
    let expected = [
        "alpha/three: a Unix socket cannot track a group",
        "alpha/10.0.0.4:6379: no group has its primary at this address",
        "four: it is listed in [groups], but the file has no such server",
    ];
    assert_eq!(unfollowed.len(), expected.len(), "{unfollowed:?}");
    for (server, expected) in unfollowed.iter().zip(expected) {
        assert!(server.starts_with(expected), "{server}");
    }
}
