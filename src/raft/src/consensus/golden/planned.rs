//! The bytes of planned work.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use cfgserver_model::pools::PoolName;
use cfgserver_model::{
    DesiredPrimary, Drain, DrainStage, DrainedPrimary, FailoverRegion, FormerMember, GroupId, JoiningInstance,
    Membership, PlannedWorkMode, RegionTakeover, ReplicasListed, Setting, Timestamp,
};
use cfgserver_protocol::{
    DrainRequest, MembersRequest, MembershipAction, PlannedRequest, SwitchRequest, TakeoverRequest,
};
use cfgserver_state::{
    Command, DesiredMembers, FleetChange, MembersChange, NewDrain, PlannedWorkChange, State, StateHeader, decode_exact,
};
use cfgserver_test_support::golden::Book;

use super::values::{header, host, name, run_id, v4, v6};

const END: Timestamp = Timestamp(1_700_000_000_000);

pub(super) fn commands() -> Vec<Command> {
    let (host, on) = (v4(1).ip, 280);
    let new = NewDrain {
        hosts: BTreeSet::from([host, v6().ip]),
        until: END,
        reason: "kernel update".into(),
        partly: true,
        write_loss: true,
        until_undrain: false,
        ignored_proxies: BTreeSet::from(["10.1.9.4:22121".to_owned()]),
        copies: BTreeMap::from([(GroupId(7), BTreeSet::from([v4(2)]))]),
    };
    let changes = vec![
        PlannedWorkChange::Switch(PlannedWorkMode::On),
        PlannedWorkChange::Switch(PlannedWorkMode::Paused),
        PlannedWorkChange::Switch(PlannedWorkMode::PausedUntil(END)),
        PlannedWorkChange::Drain(Box::new(new)),
        PlannedWorkChange::HostReady { host, on },
        PlannedWorkChange::EndDrain { host, on: Some(on) },
        PlannedWorkChange::KeepPrimaries { host, groups: BTreeMap::from([(GroupId(7), "it left the group".into())]) },
        PlannedWorkChange::Wish { groups: BTreeMap::from([(GroupId(7), Some(primary_wish())), (GroupId(8), None)]) },
        PlannedWorkChange::TakeOver { lost: "bj".to_owned(), takeover: takeover() },
        PlannedWorkChange::ForgetDrain { host, on: None },
    ];
    let planned = changes.into_iter().map(|change| Command::Planned { change });
    let stays = Command::Set {
        name: name("orders"),
        settings: vec![Setting::FailoverRegion(FailoverRegion::Same), Setting::ReplicasListed(ReplicasListed::Near)],
    };
    let waits =
        Command::Set { name: name("orders"), settings: [Some(30_000), None].map(Setting::AcceptLossAfterMs).into() };
    planned.chain(members_commands()).chain([stays, waits]).collect()
}

fn takeover() -> RegionTakeover {
    RegionTakeover { to: "nj".to_owned(), until: END }
}

fn joining() -> JoiningInstance {
    JoiningInstance { run_id: run_id('b'), may_discard: true, copies: true }
}

fn members_commands() -> Vec<Command> {
    let (group, on, address) = (GroupId(7), 280, v4(2));
    let new = DesiredMembers {
        on,
        joining: BTreeMap::from([(address, joining())]),
        leaving: BTreeSet::from([v4(1)]),
        ..DesiredMembers::default()
    };
    let changes = vec![
        MembersChange::Want(new.clone()),
        MembersChange::Restarted { on, address, run_id: run_id('b') },
        MembersChange::Joined { on, address, member: Box::default() },
        MembersChange::Left { on, address },
        MembersChange::Hold { on, why: "two copies broke off".into(), copying: BTreeSet::from([address]) },
        MembersChange::Resume,
        MembersChange::Cancel,
        MembersChange::Forget { address },
        MembersChange::TakeBack { address, member: Box::default() },
    ];
    let changes =
        changes.into_iter().map(|change| Command::Planned { change: PlannedWorkChange::Members { group, change } });
    let change = Box::new(FleetChange { members: BTreeMap::from([(name("orders"), new)]), ..FleetChange::default() });
    changes.chain([Command::ApplyFleet { change }]).collect()
}

fn membership() -> Membership {
    let former =
        FormerMember { run_id: Some(run_id('c')), lineage: None, was_member: true, was_merged: false, at: END };
    Membership {
        version: 290,
        since: END,
        joining: BTreeMap::from([(v4(2), joining())]),
        leaving: BTreeSet::from([v4(1)]),
        held: Some("two copies broke off".into()),
        left: BTreeMap::from([(v4(3), former)]),
        ..Membership::default()
    }
}

#[test]
fn records_of_instances_that_join_and_leave_keep_their_bytes() {
    let mut book = Book::new("members.txt", "Instances that join and leave groups: MessagePack.");
    let again = |bytes: &[u8]| {
        let membership: Membership = decode_exact(bytes).map_err(std::io::Error::other)?;
        Ok(rmp_serde::to_vec_named(&membership).unwrap())
    };
    book.record("membership", 0, &rmp_serde::to_vec_named(&membership()).unwrap(), again);
    let named = Membership { hosts: BTreeMap::from([(v4(2), host())]), ..membership() };
    book.record("with a host name", 0, &rmp_serde::to_vec_named(&named).unwrap(), again);
    book.close();
}

pub(super) fn requests() -> [PlannedRequest; 5] {
    let request = DrainRequest {
        hosts: BTreeSet::from([v4(1).ip]),
        for_ms: 3_600_000,
        reason: "kernel update".to_owned(),
        full_copies: true,
        ignored_proxies: BTreeSet::from(["10.1.9.4:22121".to_owned()]),
        ..DrainRequest::default()
    };
    let members =
        MembersRequest { group: name("orders"), address: v4(2), host: None, wish: MembershipAction::JoinAndDiscard };
    let switch = SwitchRequest {
        to: "nj".to_owned(),
        home: false,
        pools: BTreeSet::from([PoolName::new("sigma").unwrap()]),
        groups: BTreeSet::from([name("orders")]),
        check: true,
        partly: true,
        reason: "rehearsal".to_owned(),
    };
    let takeover =
        TakeoverRequest { to: "nj".to_owned(), lost: "bj".to_owned(), check: true, reason: "fire".to_owned() };
    [
        PlannedRequest::Drain(request),
        PlannedRequest::Status,
        PlannedRequest::Members(members),
        PlannedRequest::RegionSwitch(switch),
        PlannedRequest::RegionTakeover(takeover),
    ]
}

fn drain(stage: DrainStage) -> Drain {
    let taken = DrainedPrimary { address: v4(1), at: 280 };
    Drain {
        version: 290,
        since: END,
        until: END,
        reason: "kernel update".into(),
        stage,
        partly: true,
        write_loss: true,
        until_undrain: false,
        ignored_proxies: BTreeSet::from(["10.1.9.4:22121".to_owned()]),
        primaries: BTreeMap::from([(GroupId(7), taken)]),
    }
}

#[test]
fn records_of_planned_work_keep_their_bytes() {
    let mut book = Book::new("planned.txt", "Records of planned work: MessagePack.");
    let header = StateHeader { planned_work: PlannedWorkMode::PausedUntil(END), ..header() };
    let header = rmp_serde::to_vec_named(&header).unwrap();
    let again = |bytes: &[u8]| {
        let state = State::from_records([(b"h".to_vec(), bytes.to_vec())]);
        let records = state.map_err(std::io::Error::other)?.all_records();
        Ok(records[0].value.clone().unwrap())
    };
    book.record("header", 0, &header, again);
    let processes = BTreeMap::from([(v4(1), Some(run_id('b'))), (v4(2), None)]);
    let hosts = [IpAddr::from([10, 0, 0, 1]), v6().ip, IpAddr::from([10, 0, 0, 2])];
    let stages = [DrainStage::Moving, DrainStage::Ready { processes }, DrainStage::Returning];
    for (host, stage) in hosts.into_iter().zip(stages) {
        let octets = match host {
            IpAddr::V4(host) => host.octets().to_vec(),
            IpAddr::V6(host) => host.octets().to_vec(),
        };
        let key = [b"d".to_vec(), octets].concat();
        let name = format!("drain of {host}");
        book.bytes(&format!("{name}, key"), &key);
        let again = |bytes: &[u8]| {
            let records = [(b"h".to_vec(), header.clone()), (key.clone(), bytes.to_vec())];
            let state = State::from_records(records).map_err(std::io::Error::other)?;
            Ok(state.all_records().swap_remove(1).value.unwrap())
        };
        book.record(&name, 0, &rmp_serde::to_vec_named(&drain(stage)).unwrap(), again);
    }
    book.close();
}

pub(super) fn primary_wish() -> DesiredPrimary {
    DesiredPrimary { to: v4(1), until: Timestamp(1_700_000_000_000), reason: "after the outage".into() }
}
