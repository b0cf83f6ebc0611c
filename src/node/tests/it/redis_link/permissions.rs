//! Which commands an instance refuses, found out without running them.

use std::collections::BTreeSet;

use cfgserver_model::RequiredCommand;
use cfgserver_node::links::check_access;
use cfgserver_redis::{InstanceTarget, Link, request};
use cfgserver_test_support::SENTINEL_PERMISSIONS;
use cfgserver_test_support::repository::rust_sources;

use super::target;
use crate::fake_redis::{Deed, FakeRedis, healthy};
use crate::servers::{SOON, Server, redis_is_missing};

/// The rules of the user in the manual.
fn manual() -> &'static str {
    let page = include_str!("../../../../../docs/security/authentication.md");
    let command = "ACL SETUSER cfgserver on >PASSWORD ";
    let line = page.lines().find_map(|line| line.trim().strip_prefix(command));
    line.unwrap()
}

/// The commands that a file sends to instances, as ACL rules: all are written as `request(["CLIENT", "KILL", ...])`.
fn sent(source: &str) -> BTreeSet<String> {
    let is_command = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_uppercase());
    let requests = source.split("request([").skip(1);
    let rules = requests.filter_map(|request| {
        let mut words = request.split(']').next()?.split(',').map(|word| word.trim().trim_matches('"'));
        let (command, next) = (words.next().filter(|word| is_command(word))?, words.next());
        let has_parts = matches!(command, "ACL" | "CLIENT" | "CONFIG" | "PUBSUB" | "SCRIPT");
        let part = next.filter(|_| has_parts).map_or_else(String::new, |part| format!("|{part}"));
        Some(format!("+{command}{part}").to_ascii_lowercase())
    });
    rules.collect()
}

/// Whoever sends a new command has to add it to the manual, and to the commands that are tried.
#[test]
fn the_user_in_the_manual_may_do_all_that_the_nodes_do_and_no_more() {
    let mut needed = BTreeSet::from(["+ping".to_owned()]);
    for (file, text) in
        ["src/redis/src", "src/node/src", "src/leader/src", "src/failover/src/probing"].map(rust_sources).concat()
    {
        let product = text.split("#[cfg(test)]").next().unwrap();
        needed.extend(sent(product).into_iter().filter(|_| !file.ends_with("/tests.rs")));
    }
    // It is sent where EXEC is refused.
    needed.remove("+discard");
    // Optional: the manual lists what passwords, migrations, splits, merges and keepers need on their own pages.
    // Without the two for times to live, it is not known which lost keys had expired.
    // Groups do not need +cluster.
    for option in
        ["+acl|save", "+acl|setuser", "+cluster", "+hpttl", "+pttl", "+replconf", "+scan", "+select", "+unlink"]
    {
        needed.remove(option);
    }
    for for_merges in ["+client|id", "+client|tracking", "+dump", "+function", "+memory", "+restore", "+subscribe"] {
        needed.remove(for_merges);
    }
    let documented: BTreeSet<String> = manual().split(' ').map(str::to_owned).collect();
    assert_eq!(needed, documented);
    // No transaction may have it, so it cannot be tried. Whoever looks at what a failover has lost reads that it is missing.
    let untried = ["+psync".to_owned()];
    let tried = RequiredCommand::PROBED.map(|one| format!("+{}", one.command.replace(' ', "|").to_ascii_lowercase()));
    let always = ["+ping", "+info", "+multi", "+exec", "+acl|list"].map(str::to_owned);
    assert_eq!(BTreeSet::from_iter(tried.into_iter().chain(always).chain(untried)), documented);
}

async fn refused(target: &cfgserver_redis::InstanceTarget) -> Option<Vec<&'static str>> {
    let reception = check_access(target, false, SOON).await.unwrap()?;
    Some(reception.refused.into_iter().map(|one| one.command).collect())
}

#[tokio::test]
async fn what_a_user_may_not_run_is_found_out_and_nothing_is_run() {
    if redis_is_missing() {
        return;
    }
    let user = format!("user watcher on >secret {SENTINEL_PERMISSIONS}");
    let ours = format!("user cfgserver on >secret {}", manual());
    let primary = Server::start(&[]).await;
    let replica = Server::replica_of(&primary, &[&user, &ours]).await;
    let mut client = Link::connect(&replica.target(), SOON).await.unwrap();
    client.call(&[request(["PING"])], SOON).await.unwrap();
    let found = refused(&replica.target_with("watcher", "secret")).await.unwrap();
    let expected =
        ["CLIENT PAUSE", "CONFIG SET", "CONFIG GET", "CLIENT UNPAUSE", "CLIENT LIST", "FAILOVER", "PUBSUB NUMSUB"];
    assert_eq!(found, expected);
    assert_eq!(refused(&replica.target()).await.unwrap(), [""; 0]);
    assert_eq!(refused(&replica.target_with("cfgserver", "secret")).await.unwrap(), [""; 0]);
    assert!(replica.says("role:slave").await, "SLAVEOF was run");
    client.call(&[request(["PING"])], SOON).await.unwrap();
}

#[tokio::test]
async fn users_are_read_where_that_is_allowed() {
    if redis_is_missing() {
        return;
    }
    let watcher = format!("user watcher on >secret {SENTINEL_PERMISSIONS}");
    let primary = Server::start(&["user app on >password ~* +@all", &watcher]).await;
    let replica = Server::start(&[]).await;
    let logins = async |target: InstanceTarget| check_access(&target, true, SOON).await.unwrap().unwrap().setup.users;
    let of_primary = logins(primary.target()).await.unwrap();
    let of_replica = logins(replica.target()).await.unwrap();
    assert_eq!(of_replica.missing_from(&of_primary).collect::<Vec<_>>(), ["app", "watcher"]);
    assert_eq!(logins(primary.target_with("watcher", "secret")).await, None);
}

#[tokio::test]
async fn a_renamed_command_is_refused_like_a_forbidden_one() {
    if redis_is_missing() {
        return;
    }
    let server = Server::start(&["rename-command CONFIG \"\"", "rename-command SLAVEOF obey"]).await;
    assert_eq!(refused(&server.target()).await.unwrap(), ["SLAVEOF", "CONFIG REWRITE", "CONFIG SET", "CONFIG GET"]);
    let server = Server::start(&["rename-command MULTI \"\""]).await;
    assert_eq!(refused(&server.target()).await.unwrap(), ["MULTI"]);
}

#[tokio::test]
async fn an_instance_that_is_busy_or_has_no_failover_refuses_nothing() {
    // PING and a CONFIG GET for each setting come before it.
    const MULTI: usize = 1 + cfgserver_model::InstanceSetup::NAMES.len();
    const LAST_TRIAL: usize = MULTI + 12;
    let answer = |text: &str| Deed::Say(format!("{text}\r\n"));
    let loading = FakeRedis::start(move |_, number, name| match (number, name) {
        (..=MULTI, _) => healthy(name),
        (_, "SLAVEOF") => answer("-LOADING Redis is loading the dataset in memory"),
        _ => answer("+QUEUED"),
    });
    assert_eq!(refused(&target(&loading)).await, None);
    let old = FakeRedis::start(move |_, number, name| match (number, name) {
        (..=MULTI, _) => healthy(name),
        (..=LAST_TRIAL, "FAILOVER") => answer("-ERR unknown command 'FAILOVER'"),
        (..=LAST_TRIAL, _) => answer("+QUEUED"),
        _ => panic!("{name} was sent after the last trial"),
    });
    assert_eq!(refused(&target(&old)).await, Some(Vec::new()));
    let closed = FakeRedis::start(|_, _, _| Deed::Say("-BUSY Redis is busy running a script\r\n".to_owned()));
    assert_eq!(refused(&target(&closed)).await, None);
}
