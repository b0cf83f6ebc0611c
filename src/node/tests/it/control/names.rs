//! `SENTINEL MONITOR` with a host name.

use cfgserver_io::lock;
use cfgserver_model::{HostName, Setting};
use cfgserver_protocol::{MonitorByHostName, WriteError, WriteReply};
use cfgserver_state::{Command, CommandOutcome, Rejection, SharedSetting};

use super::harness::TestedLeader;
use super::name;
use crate::servers::{Server, redis_is_missing};

async fn monitor(leader: &TestedLeader, group: &str, host: &str, port: u16) -> Result<CommandOutcome, WriteError> {
    let request = MonitorByHostName {
        name: name(group),
        host: HostName::new(host).unwrap(),
        port,
        quorum: 2,
        settings: vec![Setting::DownAfterMs(1_000)],
        configures: false,
    };
    match leader.api.monitor(request, None).await? {
        WriteReply::Outcome { outcome, .. } => Ok(outcome),
        other => panic!("{other:?}"),
    }
}

fn resolve_hostnames(leader: &TestedLeader, is_on: bool) {
    let settings = vec![SharedSetting::ResolveHostnames(is_on)];
    leader.cluster.apply(Command::Share { settings });
}

/// A group `g` of one instance, monitored by the name `redis-0`.
async fn monitored() -> (TestedLeader, Server) {
    let (leader, server) = (TestedLeader::start(), Server::start(&[]).await);
    resolve_hostnames(&leader, true);
    lock(&leader.cluster.hosts).insert("redis-0".to_owned(), server.address.ip);
    let outcome = monitor(&leader, "g", "redis-0", server.address.port).await;
    assert!(matches!(outcome, Ok(CommandOutcome::Done { .. })), "{outcome:?}");
    (leader, server)
}

#[tokio::test]
async fn a_name_is_monitored_at_the_address_that_it_has() {
    if redis_is_missing() {
        return;
    }
    let (leader, server) = monitored().await;
    let group = leader.group();
    assert_eq!((group.primary, group.config.down_after_ms), (server.address, 1_000));
    assert_eq!(group.hosts.get(&server.address).unwrap().as_str(), "redis-0");
}

#[tokio::test]
async fn a_name_that_does_not_resolve_is_refused_unless_the_group_knows_it() {
    if redis_is_missing() {
        return;
    }
    let (leader, server) = monitored().await;
    let port = server.address.port;
    assert_eq!(monitor(&leader, "h", "nobody", port).await, Err(WriteError::Unresolved));
    assert!(leader.state().group_named("h").is_none());
    // Automation that repeats its command while DNS is down.
    lock(&leader.cluster.hosts).clear();
    let repeated = monitor(&leader, "g", "redis-0", port).await;
    assert!(matches!(repeated, Ok(CommandOutcome::Done { .. })), "{repeated:?}");
    let other = Server::start(&[]).await;
    lock(&leader.cluster.hosts).insert("other".to_owned(), other.address.ip);
    let duplicate = monitor(&leader, "g", "other", other.address.port).await;
    assert_eq!(duplicate, Ok(CommandOutcome::Rejected(Rejection::DuplicateName)));
}

#[tokio::test]
async fn without_resolve_hostnames_no_name_is_taken() {
    if redis_is_missing() {
        return;
    }
    let (leader, server) = monitored().await;
    resolve_hostnames(&leader, false);
    let refused = monitor(&leader, "h", "redis-0", server.address.port).await;
    assert_eq!(refused, Err(WriteError::Unresolved));
}
