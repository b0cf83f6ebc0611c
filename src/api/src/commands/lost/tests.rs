//! Tests of which reports are listed.

use cfgserver_model::{GroupName, Member, RunId};
use cfgserver_state::{Command, CommandOutcome, Entry, LEVEL, SwitchProof, apply};

use super::*;

/// A group with instances at the ports 1 to 3. A second passes between its commands.
struct Fleet {
    state: State,
    now: Timestamp,
}

fn at(port: u16) -> Address {
    Address::parse("10.0.0.1", &port.to_string()).unwrap()
}

fn run_id(port: u16) -> RunId {
    RunId::new(port.to_string())
}

impl Fleet {
    fn new() -> Self {
        let mut fleet = Self { state: State::default(), now: Timestamp(0) };
        fleet.done(Command::Raise { level: LEVEL });
        let name = GroupName::new("orders").unwrap();
        fleet.done(Command::Monitor { host: None, name, primary: at(1), quorum: 1, settings: Vec::new() });
        let member = |port| (at(port), Member { run_id: Some(run_id(port)), synced: true, ..Member::default() });
        let group = fleet.group();
        fleet.done(Command::Learn { group: group.id, on: group.version, members: [1, 2, 3].map(member).into() });
        fleet
    }

    fn group(&self) -> &Group {
        self.state.group_named("orders").unwrap()
    }

    fn done(&mut self, command: Command) {
        self.now.0 += 1_000;
        let outcome = apply(&mut self.state, &Entry::new(command, self.now)).outcome;
        assert!(!matches!(outcome, CommandOutcome::Rejected(_)), "{outcome:?}");
    }

    fn switch_to(&mut self, port: u16) {
        let group = self.group();
        let proof = SwitchProof { run_id: run_id(port), lineage: None, fork: None };
        self.done(Command::Adopt { group: group.id, on: group.version, primary: at(port), proof, why: None });
    }

    /// An instance has restarted from its append-only file, and resyncs.
    fn doubt(&mut self, port: u16) {
        let why = format!("{} a history that the primary may lack", WriteLoss::OF_REPLICA);
        let lost = LostWrites {
            instance: at(port),
            at: self.now,
            loss: WriteLoss::Unknown { why: why.into(), bytes_max: None },
            saved: None,
            kept: None,
            switch: None,
            run_id: Some(run_id(port)),
            confirmed: None,
        };
        self.done(Command::LoseWrites { group: self.group().id, lost });
    }

    fn listed(&self) -> Vec<serde_json::Value> {
        let Ok(Reply::Bulk(text)) = reports(&self.state, None) else { panic!("no reports") };
        serde_json::from_slice(&text).unwrap()
    }

    fn listed_instances(&self) -> Vec<String> {
        self.listed().iter().map(|report| report["instance"].as_str().unwrap().to_owned()).collect()
    }
}

#[test]
fn the_doubts_of_one_accident_are_one_entry() {
    let mut fleet = Fleet::new();
    fleet.switch_to(2);
    fleet.doubt(1);
    fleet.doubt(3);
    assert_eq!(fleet.listed_instances(), ["10.0.0.1:1"]);
}

#[test]
fn a_loss_is_listed_when_the_primary_is_back_at_the_address_of_an_earlier_one() {
    let mut fleet = Fleet::new();
    fleet.doubt(3);
    fleet.switch_to(2);
    fleet.switch_to(1);
    fleet.doubt(2);
    assert_eq!(fleet.listed_instances(), ["10.0.0.1:3", "10.0.0.1:2"]);
}

#[test]
fn a_report_says_that_the_group_has_failed_over_since() {
    let mut fleet = Fleet::new();
    fleet.switch_to(2);
    fleet.doubt(1);
    assert!(fleet.listed()[0]["failed-over-since"].is_null());
    fleet.switch_to(3);
    assert_eq!(fleet.listed()[0]["failed-over-since"], true);
}
