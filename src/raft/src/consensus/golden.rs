//! The bytes of everything that Raft keeps and says.

mod credentials;
mod fleet;
mod groups;
mod history;
mod joined;
mod merges;
mod names;
mod noticed_lines;
mod planned;
mod redis_clusters;
mod rollout;
mod splits;
mod users;
mod values;
mod votes;

use std::collections::BTreeMap;

use bytes::Bytes;
use cfgserver_model::{ClusterId, Group, Setting, settings};
use cfgserver_protocol::{AdminRequest, MonitorByHostName, Requester, Write, WriteError, WriteReply};
use cfgserver_state::{Command, CommandOutcome, Rejection, State, StateHeader};
use cfgserver_test_support::golden::Book;
use groups::{
    group, in_maintenance, promoting, undoing, with_confirmed_writes, with_later_settings, with_other_password,
    with_priority,
};
use names::command_name;
use openraft::EntryPayload;
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderError, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use values::{commands, entry, header, host, log_id, membership, name, node, shared};

use super::formation::{BootstrapStatus, ClusterAssignment, ReportedJoinState};
use super::identity::{MembershipOrigin, NodeIdentity};
use super::records::{decode, encode};
use super::service::{ForwardBody, Forwarded};
use super::state_machine::{AppliedRecord, SnapshotRecord};
use super::types::{SnapshotMeta, StoredMembership, TypeConfig, Vote};
use super::wire::{AppendBody, AppendReply, SnapshotChunk, TransferBody, VoteBody, digest};

/// One value: what it encodes to decodes to the same.
fn record<T: Serialize + DeserializeOwned>(book: &mut Book, name: &str, value: &T) {
    book.record(name, 1, &encode(value), |bytes| Ok(encode(&decode::<T>(bytes)?)));
}

fn cluster() -> ClusterId {
    ClusterId("00112233445566778899aabbccddeeff".into())
}

fn meta() -> SnapshotMeta {
    SnapshotMeta { last_log_id: Some(log_id(9)), last_membership: StoredMembership::new(Some(log_id(2)), membership()) }
}

fn applied() -> AppliedRecord {
    AppliedRecord { last: Some(log_id(9)), membership: meta().last_membership }
}

fn state_records(header: &StateHeader, group: &Group) -> Vec<(Bytes, Bytes)> {
    let group_key = [&b"g"[..], &7_u64.to_be_bytes()].concat();
    let records = [
        (b"h".to_vec(), rmp_serde::to_vec_named(header).unwrap()),
        (group_key, rmp_serde::to_vec_named(group).unwrap()),
    ];
    records.map(|(key, value)| (key.into(), value.into())).into()
}

#[test]
fn what_is_kept_on_disk_keeps_its_bytes() {
    let mut book =
        Book::new("raft-disk.txt", "What Raft keeps in the data directory: a format byte, then MessagePack.");
    record(&mut book, "vote", &Vote::new_committed(7, 3));
    record(&mut book, "vote that is not granted yet", &Vote::new(8, 2));
    record(&mut book, "committed, and purged", &log_id(9));
    record(&mut book, "applied", &applied());
    let identity = NodeIdentity {
        node_id: 3,
        cluster: Some(cluster()),
        incarnation: "ab01".to_owned(),
        my_id: node(3).my_id,
        origin: Some(MembershipOrigin::Founded),
        round_trip_ms: 0,
    };
    record(&mut book, "identity", &identity);
    for (name, origin) in [("alone", MembershipOrigin::Alone), ("adopted", MembershipOrigin::Adopted)] {
        let (origin, cluster) = (Some(origin), None);
        let identity = identity.clone();
        let other = NodeIdentity { origin, cluster, ..identity };
        record(&mut book, &format!("identity, {name}"), &other);
    }
    let data = Bytes::from(encode(&state_records(&header(), &group())));
    record(&mut book, "snapshot", &SnapshotRecord { meta: meta(), data });
    book.close();
}

#[test]
fn every_setting_is_in_a_log_entry() {
    let commands = commands();
    let settings = commands.iter().flat_map(|command| match command {
        Command::Set { settings, .. } | Command::Configure { settings, .. } => settings.as_slice(),
        _ => &[],
    });
    let recorded: Vec<_> = settings.map(|setting| settings::row(setting).name).collect();
    for row in settings::TABLE {
        assert!(recorded.contains(&row.name), "{row:?} is in no golden file");
    }
}

#[test]
fn log_entries_keep_their_bytes() {
    let mut book =
        Book::new("log-entries.txt", "Entries of the log, on disk and between nodes: a format byte, then MessagePack.");
    record(&mut book, "blank", &entry(EntryPayload::Blank));
    record(&mut book, "membership", &entry(EntryPayload::Membership(membership())));
    for command in commands() {
        let name = command_name(&command);
        record(&mut book, name, &values::normal(command));
    }
    let mut entry = values::normal(commands().swap_remove(2));
    if let EntryPayload::Normal(entry) = &mut entry.payload {
        entry.by = history::by();
    }
    record(&mut book, "with its author", &entry);
    book.close();
}

/// Records of the state have no format byte: the marker of the directory and the snapshot carry it.
#[test]
fn state_records_keep_their_bytes() {
    let mut book = Book::new("state.txt", "Records of the replicated state: MessagePack.");
    let promoting = promoting(group());
    let sharing = StateHeader { shared: shared(), ..header() };
    for (number, name, header, group) in [
        (0, "header", header(), group()),
        (1, "group", header(), group()),
        (1, "group that promotes", header(), promoting.clone()),
        (0, "header with shared settings", sharing, group()),
        (1, "group with later settings", header(), with_later_settings(group())),
        (1, "group whose failover is undone", header(), undoing(promoting)),
        (1, "group in maintenance", header(), in_maintenance(group())),
        (1, "group whose members reported priorities", header(), with_priority(group())),
        (1, "group whose instances get another password", header(), with_other_password(group())),
        (1, "group that inherits settings", header(), fleet::with_own_settings(group())),
        (1, "group with confirmed writes", header(), with_confirmed_writes(group())),
        (1, "group with managed users", header(), credentials::with_credentials(group())),
    ] {
        let records = state_records(&header, &group);
        let again = |bytes: &[u8]| {
            let mut records: Vec<_> = records.iter().map(|(key, value)| (key.to_vec(), value.to_vec())).collect();
            records[number].1 = bytes.to_vec();
            let state = State::from_records(records).map_err(std::io::Error::other)?;
            Ok(state.all_records().swap_remove(number).value.unwrap())
        };
        book.bytes(&format!("{name}, key"), &records[number].0);
        book.record(name, 0, &records[number].1, again);
    }
    users::record(&mut book);
    book.close();
}

#[test]
fn what_raft_says_to_peers_keeps_its_bytes() {
    let mut book =
        Book::new("raft-calls.txt", "Bodies of the calls between the Raft cores of two nodes, and of the answers.");
    let append = AppendEntriesRequest::<TypeConfig> {
        vote: Vote::new_committed(7, 3),
        prev_log_id: Some(log_id(8)),
        entries: vec![entry(EntryPayload::Blank)],
        leader_commit: Some(log_id(8)),
    };
    record(&mut book, "RAFT.APPEND", &AppendBody::new(append.clone(), Some(70_000)));
    let older = |bytes: &[u8]| Ok(encode(&decode::<AppendBody>(bytes)?.into_request()));
    book.record("RAFT.APPEND of an older node", 1, &encode(&append), older);
    for (name, answer) in [
        ("success", AppendReply::Success),
        ("partial success", AppendReply::PartialSuccess(Some(log_id(4)))),
        ("conflict", AppendReply::Conflict),
        ("higher vote", AppendReply::HigherVote(Vote::new(8, 2))),
    ] {
        record(&mut book, &format!("answer to RAFT.APPEND, {name}"), &answer);
    }
    let mut vote = VoteRequest::<TypeConfig>::new(Vote::new(8, 2), Some(log_id(9)));
    vote.leadership_transfer_from = Some(Vote::new_committed(7, 3));
    record(&mut book, "RAFT.VOTE and RAFT.PREVOTE", &VoteBody::from(vote));
    let answer = VoteResponse::<TypeConfig>::new(Vote::new(8, 2), Some(log_id(9)), true);
    record(&mut book, "answer to RAFT.VOTE and RAFT.PREVOTE", &answer);
    let data = Bytes::from_static(b"half of a snapshot");
    let mut piece = SnapshotChunk {
        vote: Vote::new_committed(7, 3),
        meta: meta(),
        offset: 512,
        data: data.clone(),
        last: false,
        digest: None,
    };
    record(&mut book, "RAFT.SNAPSHOT", &piece);
    (piece.last, piece.digest) = (true, Some(digest(&meta(), &data)));
    record(&mut book, "RAFT.SNAPSHOT, last piece", &piece);
    let answer = SnapshotResponse::<TypeConfig>::new(Vote::new_committed(7, 3));
    record(&mut book, "answer to RAFT.SNAPSHOT", &answer);
    let transfer = TransferBody { from_leader: Vote::new_committed(7, 3), to: 2, last_log_id: Some(log_id(9)) };
    record(&mut book, "RAFT.TRANSFER", &transfer);
    let answers: [(&str, TransferLeaderResponse<TypeConfig>); 3] = [
        ("taken", Ok(())),
        (
            "vote changed",
            Err(TransferLeaderError::VoteChanged { expected: Vote::new_committed(7, 3), actual: Vote::new(8, 2) }),
        ),
        ("log not flushed", Err(TransferLeaderError::LogNotFlushed { expected: Some(log_id(9)), actual: None })),
    ];
    for (name, answer) in answers {
        record(&mut book, &format!("answer to RAFT.TRANSFER, {name}"), &answer);
    }
    book.close();
}

#[test]
fn what_nodes_say_to_each_other_keeps_its_bytes() {
    let mut book = Book::new(
        "node-calls.txt",
        "Bodies of the other calls between nodes, and of the answers. RAFT.RETIRE and RAFT.PING have none.",
    );
    let writes = [
        ("command", Write::Command(commands().swap_remove(2))),
        ("failover", Write::Failover { name: name("orders") }),
        (
            "failover with a wish",
            Write::FailoverWith {
                name: name("orders"),
                coordinated: true,
                to: Some("10.0.0.2:6379".parse().unwrap()),
                old_data: false,
            },
        ),
        (
            "failover that accepts old data",
            Write::FailoverWith { name: name("orders"), coordinated: false, to: None, old_data: true },
        ),
        (
            "monitor by name",
            Write::Monitor(MonitorByHostName {
                name: name("orders"),
                host: host(),
                port: 6379,
                quorum: 2,
                settings: vec![Setting::DownAfterMs(5_000)],
                configures: false,
            }),
        ),
        ("reset", Write::Reset { pattern: b"or*".to_vec() }),
        ("add node", Write::Admin(AdminRequest::AddNode { id: 4, address: "10.0.0.4:26379".to_owned() })),
        ("remove node", Write::Admin(AdminRequest::RemoveNode { id: 4 })),
        ("move node", Write::Admin(AdminRequest::MoveNode { id: 2, address: "10.0.0.9:26379".to_owned() })),
        ("transfer leader", Write::Admin(AdminRequest::TransferLeader { to: Some(2) })),
        (
            "start",
            Write::Start {
                name: name("orders"),
                report: Box::new(cfgserver_model::StartReport {
                    host: "orders-0".to_owned(),
                    port: 6379,
                    ips: vec![[10, 0, 0, 1].into()],
                    saved_ms: Some(5),
                    waited_ms: 200,
                    ended: None,
                }),
            },
        ),
        ("explain", Write::Explain { name: name("orders") }),
        ("apply a fleet file", Write::Fleet(Box::new(fleet::request()))),
        ("remove what was seen", Write::RemoveSeen { name: name("orders"), seen: 11 }),
    ];
    for (name, write) in writes {
        record(&mut book, &format!("RAFT.WRITE, {name}"), &ForwardBody::new(write, Requester::default()));
    }
    let names = [
        "proxies seen",
        "restart a proxy",
        "list proxies",
        "proxies of silent agents",
        "news of proxies",
        "forget a proxy",
    ];
    for (name, request) in names.into_iter().zip(fleet::proxy_requests()) {
        let write = Write::Proxies(Box::new(request));
        record(&mut book, &format!("RAFT.WRITE, {name}"), &ForwardBody::new(write, Requester::default()));
    }
    for (name, request) in ["drain", "planned work", "instances of a group"].into_iter().zip(planned::requests()) {
        let write = Write::Planned(Box::new(request));
        let body = ForwardBody::new(write, Requester::default());
        record(&mut book, &format!("RAFT.WRITE, {name}"), &body);
    }
    let planned = redis_clusters::requests().map(|(name, request)| (name, Write::Planned(Box::new(request))));
    let fleet = Write::Fleet(Box::new(redis_clusters::fleet_request()));
    for (name, write) in planned.into_iter().chain([("a fleet file with a Redis Cluster", fleet)]) {
        let body = ForwardBody::new(write, Requester::default());
        record(&mut book, &format!("RAFT.WRITE, {name}"), &body);
    }
    let requester = Requester { users: Some(12), by: history::by() };
    let write = Write::Failover { name: name("orders") };
    let body = ForwardBody::new(write, requester);
    record(&mut book, "RAFT.WRITE, for a client", &body);
    for (name, query) in ["roll-out", "settings of instances"].into_iter().zip(rollout::queries()) {
        record(
            &mut book,
            &format!("RAFT.WRITE, {name}"),
            &ForwardBody::new(Write::RedisSettings(query), Requester::default()),
        );
    }
    let done = |outcome| {
        let reply = WriteReply::Outcome { outcome, revision: 12 };
        Ok(Forwarded { reply, index: 9 })
    };
    let rejected = |rejection| done(CommandOutcome::Rejected(rejection));
    let accepted = Forwarded { reply: WriteReply::Accepted, index: 9 };
    let told = Forwarded { reply: WriteReply::Told(vec!["group g: well".to_owned()]), index: 9 };
    let reasons = vec![("10.0.0.2:6379".to_owned(), "never synced".to_owned())];
    let answers: [(&str, Result<Forwarded, WriteError>); 21] = [
        ("accepted", Ok(accepted)),
        ("told", Ok(told)),
        ("done", done(CommandOutcome::Done { revision: 12 })),
        ("count", done(CommandOutcome::Count(3))),
        ("rejected, no such group", rejected(Rejection::NoSuchGroup)),
        ("rejected, duplicate name", rejected(Rejection::DuplicateName)),
        ("rejected, address taken", rejected(Rejection::AddressTaken(name("orders")))),
        ("rejected, moved", rejected(Rejection::Moved)),
        ("rejected, in progress", rejected(Rejection::InProgress)),
        ("rejected, no such failover", rejected(Rejection::NoSuchFailover)),
        ("rejected, invalid", rejected(Rejection::Invalid)),
        ("rejected, not a candidate", rejected(Rejection::NotACandidate)),
        ("rejected, user", rejected(Rejection::User("Syntax error".into()))),
        ("rejected, broken", rejected(Rejection::Broken("two primaries".into()))),
        ("no leader", Err(WriteError::NoLeader)),
        ("unknown", Err(WriteError::Unknown)),
        ("no good replica", Err(WriteError::NoGoodReplica(reasons))),
        ("no good primary", Err(WriteError::NoGoodPrimary("not seen up".to_owned()))),
        ("in progress", Err(WriteError::InProgress)),
        ("no such group", Err(WriteError::NoSuchGroup)),
        ("refused", Err(WriteError::Refused("not now".to_owned()))),
    ];
    for (name, answer) in answers {
        record(&mut book, &format!("answer to RAFT.WRITE, {name}"), &answer);
    }
    record(&mut book, "RAFT.VOTES", &votes::vote_report());
    for ack in votes::vote_acks() {
        record(&mut book, &format!("answer to RAFT.VOTES, {ack:?}"), &ack);
    }
    let founders = BTreeMap::from([(1, "10.0.0.1:26379".to_owned())]);
    for (name, waits) in [
        ("nothing", ReportedJoinState::Nothing),
        ("founders", ReportedJoinState::Founders(founders)),
        ("adoption", ReportedJoinState::Adoption),
    ] {
        let probed = BootstrapStatus {
            initialised: waits == ReportedJoinState::Nothing,
            cluster: Some(cluster()),
            node: node(3),
            waits,
            level: 0,
            all_defaults: None,
        };
        record(&mut book, &format!("answer to RAFT.PROBE, waits for {name}"), &probed);
    }
    record(&mut book, "RAFT.FORM and RAFT.ADOPT", &ClusterAssignment { cluster: cluster() });
    book.close();
}
