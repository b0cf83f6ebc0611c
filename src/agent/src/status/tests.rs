//! The faults and the text of a status.

use super::*;
use crate::OutputStatus;
use crate::follow::NodeFault;
use crate::output::{ChildStatus, HookStatus, UntrackedServer};

const NOW: Timestamp = Timestamp(1_000_000);

fn good() -> AgentStatus {
    let group = GroupStatus {
        primary: Some("10.0.0.1:1".to_owned()),
        version: 5,
        replicas: vec!["10.0.0.1:2".to_owned()],
        moved: Some(Timestamp(NOW.0 - 65_000)),
        missing: false,
    };
    AgentStatus {
        written: Timestamp(NOW.0 - 900),
        started: Timestamp(NOW.0 - 500_000),
        process_id: 7,
        version: "1".to_owned(),
        config: "a.toml".to_owned(),
        config_digest: "d".to_owned(),
        reconfigured: false,
        report_denial: None,
        cluster: Some("c".to_owned()),
        following: TrackerStatus {
            node: Some("n:1".to_owned()),
            connected_at: Some(Timestamp(NOW.0 - 4_000)),
            last_reply: Some(NOW),
            in_contact: true,
            complete: true,
            ..TrackerStatus::default()
        },
        groups: [("alpha".to_owned(), group)].into(),
        delivering: DeliveryStatus { started: true, ..DeliveryStatus::default() },
    }
}

#[track_caller]
fn has_fault(change: impl FnOnce(&mut AgentStatus), fault: &str) {
    let mut status = good();
    change(&mut status);
    let faults = status.faults(true, NOW);
    assert_eq!(faults.len(), 1, "{faults:?}");
    assert!(faults[0].contains(fault), "{faults:?}");
    let text = status.to_text(true, NOW);
    assert!(text.contains("NOT up to date:") && text.contains(&faults[0]), "{text}");
}

#[test]
fn an_agent_that_follows_and_delivers_is_up_to_date() {
    assert_eq!(good().faults(true, NOW), Vec::<String>::new());
    let shown = good().to_text(true, NOW);
    let expected = "agent      running, process 7, started 8 min 20 s ago\n\
                    config     a.toml\n\
                    cluster    c\n\
                    node       n:1, connected 4 s ago, in contact with a leader\n\
                    group  primary     version  moved           replicas\n\
                    alpha  10.0.0.1:1  5        1 min 5 s ago   10.0.0.1:2\n\
                    up to date\n";
    let squeezed = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    assert_eq!(squeezed(&shown), squeezed(expected));
}

#[test]
fn each_fault_is_reported() {
    assert_eq!(good().faults(false, NOW), ["the agent is not running"]);
    has_fault(|status| status.written = Timestamp(0), "has not updated its status for 16 min 40 s");
    has_fault(|status| status.following.node = None, "no usable node");
    has_fault(|status| status.following.in_contact = false, "node n:1 is not in contact");
    has_fault(
        |status| status.following.last_reply = Some(Timestamp(NOW.0 - 1_300)),
        "node n:1 has not replied for 1.3 s",
    );
    has_fault(|status| status.reconfigured = true, "a.toml has changed");
    has_fault(|status| status.groups.clear(), "no group is tracked");
    let stuck = UntrackedServer { server: "p/s".to_owned(), reason: "why".to_owned() };
    has_fault(|status| status.delivering.output.stuck.push(stuck), "p/s keeps its address: why");
    has_fault(|status| status.following.complete = false, "not all groups have been looked up yet");
    has_fault(|status| status.following.save_fault = Some("full".to_owned()), "cannot be saved: full");
    has_fault(|status| _ = status.following.behind.insert("alpha".to_owned()), "an older version of group alpha");
    has_fault(
        |status| _ = status.following.contradicting.insert("alpha".to_owned()),
        "a different address for group alpha",
    );
    has_fault(|status| status.groups.get_mut("alpha").unwrap().missing = true, "has no group alpha");
    has_fault(|status| status.groups.get_mut("alpha").unwrap().primary = None, "group alpha was never found");
    has_fault(|status| status.delivering.started = false, "no addresses have been applied yet");
    has_fault(|status| status.delivering.refused = Some("why".to_owned()), "not applied: why");
    has_fault(|status| status.delivering.output.fault = Some("why".to_owned()), "not applied: why");
    has_fault(|status| status.delivering.pending_since = Some(Timestamp(NOW.0 - 200)), "pending for 200 ms");
    has_fault(|status| status.delivering.output.child = Some(ChildStatus::default()), "the proxy is not running");
    let hook = |fault: Option<&str>| OutputStatus {
        hook: Some(HookStatus { pending: true, fault: fault.map(str::to_owned), ..HookStatus::default() }),
        ..OutputStatus::default()
    };
    has_fault(|status| status.delivering.output = hook(Some("why")), "the hook failed: why");
    has_fault(|status| status.delivering.output = hook(None), "has not run for the latest change");
}

#[test]
fn a_failed_node_is_shown_and_no_fault_while_another_is_followed() {
    let mut status = good();
    let fault = NodeFault { reason: "refused".to_owned(), at: Timestamp(NOW.0 - 3_600_000 / 4) };
    status.following.faults.insert("m:2".to_owned(), fault);
    assert!(status.faults(true, NOW).is_empty());
    assert!(status.to_text(true, NOW).contains("m:2: refused (15 min ago)"));
}

#[test]
fn a_status_reads_back() {
    let text = serde_json::to_string(&good()).unwrap();
    assert_eq!(serde_json::from_str::<AgentStatus>(&text).unwrap(), good());
    let json: serde_json::Value = serde_json::from_str(&good().to_json(false, NOW)).unwrap();
    assert_eq!(json["running"], false);
    assert_eq!(json["faults"][0], "the agent is not running");
    assert_eq!(json["groups"]["alpha"]["version"], 5);
}
