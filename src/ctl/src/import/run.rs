//! Runs `import` and `export`: reads the source and the cluster, prints the plan, applies it, and
//! verifies the result.
//!
//! Parsing and planning are in the sibling modules.

use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use cfgserver_client::ask::{EXIT_FAILED, EXIT_OK, NodeClient, block_on};
use cfgserver_client::login::error_text;
use cfgserver_client::replies::SENTINEL_PROBE_COMMAND;
use cfgserver_client::terminal::{NOTHING_DONE, say};
use cfgserver_io::clock::Clock;
use cfgserver_io::complain;
use cfgserver_model::access::Users;
use cfgserver_model::settings::{MODE, mode_name};
use cfgserver_model::{DurationMs, GroupMode};
use cfgserver_protocol::BESIDE_SENTINELS;
use cfgserver_redis::{Link, RedisReply, request};
use cfgserver_state::sentinel::errors::ErrorReplyKind;

use super::admission::Admission;
use super::{
    ImportJob, ImportOrigin, RemoteServer, UserImportPolicy, line_requests, sentinel_files, tls_only, watching,
};
use crate::import::{
    ClusterState, GroupPlan, ImportPlan, ImportSource, ReplyError, UserPlan, export, export_users, leave_open,
    read_masters, read_users,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Request timeout. Longer than a node waits for its leader.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to wait for a starting node to know its cluster.
const READY_TIMEOUT_MS: DurationMs = 10_000;
const READY_POLL_INTERVAL_MS: DurationMs = 100;
/// Maximum number of refusals repeated on stderr. The printed plan lists all of them.
const REFUSALS_SHOWN: usize = 20;
/// Number of groups per pipelined batch of queries to a Sentinel.
const GROUPS_AT_ONCE: usize = 64;

/// Prints the groups of a cluster as lines of a sentinel.conf, and its users if `with_users`; returns the exit code.
pub fn print_groups(from: &RemoteServer, with_users: bool) -> anyhow::Result<u8> {
    block_on(async {
        let mut node = NodeClient::connect_only(&from.login, &from.address).await?;
        let mut text = export(&node.look().await?);
        // Clients that check the names in certificates depend on this setting.
        let announced = node.query_optional(&["SENTINEL", "CONFIG", "GET", "announce-hostnames"], CALL_TIMEOUT).await?;
        if announced.is_ok_and(|reply| reply.value("announce-hostnames").and_then(RedisReply::as_text) == Some("yes")) {
            text += "\nsentinel announce-hostnames yes\n";
        }
        if with_users {
            text += &export_users(&node.users().await?);
        }
        say(&text);
        Ok(EXIT_OK)
    })
}

/// Prints the import plan and, with `--apply`, applies it. Returns the exit code.
pub fn run(import: &ImportJob) -> anyhow::Result<u8> {
    block_on(move_over(import))
}

async fn move_over(import: &ImportJob) -> anyhow::Result<u8> {
    let source = read_source(import).await?;
    let mut to = import.to.clone();
    let mut node = NodeClient::connect_any(&to).await?;
    let has_login = !to.login.user.is_empty() || to.login.password.is_some();
    if !has_login && source.required_password.is_some() && demands_password(&mut node).await? {
        // Try the source's `requirepass`: an earlier import may have made it the cluster's password.
        to.login.password.clone_from(&source.required_password);
        node = NodeClient::connect_any(&to).await?;
    }
    let present = node.look().await?;
    let mut plan = make_plan(import, &source, &present);
    if !source.users.is_empty() && import.options.users != UserImportPolicy::Skip {
        let known = node.users().await?;
        plan.users = source.users.plan(&known, import.options.secrets);
        if import.options.users == UserImportPolicy::ImportUnlessOpen && !present.groups.is_empty() {
            leave_open(&mut plan.users, &known);
        }
    }
    let admission = Admission::of(&to, &plan).await?;
    admission.mark(&mut plan);
    let migration = line_requests::ask_cluster(&mut node).await?;
    let admitted = plan.clone();
    plan.settle_lines(&source, &present, migration.as_ref(), &import.options);
    say(&format!(
        "from {}\nto   cluster {} at {} (nodes: {})\n\n{}",
        import.origin_text(),
        present.cluster,
        node.address,
        present.electorate,
        plan.to_text()
    ));
    say(&admission.warnings());
    if plan.groups.is_empty() && plan.users.is_empty() {
        say(&format!("There is nothing to do: {}.\n", nothing(import, &plan)));
        return Ok(EXIT_OK);
    }
    if plan.is_refused() {
        if !import.skip_refused {
            say(&watching::find_sentinels(&to, &admitted, &admission.verdict).await.text);
            for (name, why) in plan.refusals().take(REFUSALS_SHOWN) {
                complain!("cfgserver: {name}: {why}");
            }
            say(
                "Nothing was done: fix the refused entries (!), or skip them with --skip-refused or --without GROUP.\n",
            );
            return Ok(EXIT_FAILED);
        }
        say(&format!("Skipped: {}\n", plan.skip_refused().join(", ")));
    }
    if plan.is_done() {
        say("There is nothing to do.\n");
        return Ok(EXIT_OK);
    }
    let sentinels = watching::find_sentinels(&to, &plan, &admission.verdict).await;
    let is_refused = sentinels.any_found && !import.beside_sentinels;
    if !import.apply {
        say(&sentinels.text);
        say(match is_refused {
            true => "Nothing was done: stop all Sentinels, then run again with --apply.\n",
            false => "Nothing was done: run again with --apply to import.\n",
        });
        return Ok(EXIT_OK);
    }
    if is_refused {
        complain!("cfgserver: {}", sentinels.text.trim_end());
        complain!("To let both manage the groups: {BESIDE_SENTINELS}\n{NOTHING_DONE}");
        return Ok(EXIT_FAILED);
    }
    import.operator.identify(&mut node.link, CALL_TIMEOUT).await;
    line_requests::carry_over(&mut node, &plan.lines).await?;
    let carried_out = node.carry_out(&plan, import.beside_sentinels).await;
    // Print the warning about Sentinels last, or the output for many groups would bury it.
    say(&sentinels.text);
    let failed = carried_out.map_err(|fault| {
        // The cluster has groups now, so a repeated import without `--users` would leave it unauthenticated.
        match plan.users.iter().any(|user| !user.is_done()) {
            true => fault.context("the users have not been imported yet: run the command again with --users"),
            false => fault,
        }
    })?;
    let mut again = make_plan(import, &source, &node.look().await?);
    admission.mark(&mut again);
    if import.skip_refused {
        again.skip_refused();
    }
    // Set the users last: afterwards this connection may no longer be allowed to query the cluster.
    let failed = failed + node.set_users(&plan.users).await?;
    finish(failed, &again)
}

async fn demands_password(node: &mut NodeClient) -> anyhow::Result<bool> {
    let reply = node.query_optional(&["PING"], CALL_TIMEOUT).await?;
    Ok(reply.is_err_and(|refusal| ErrorReplyKind::of(&refusal).requires_auth()))
}

/// Explains why a plan has no groups.
fn nothing(import: &ImportJob, plan: &ImportPlan) -> String {
    let from = import.origin_text();
    match (&import.origin, plan.left_out) {
        (ImportOrigin::File(_), 0) => format!("{from} has no groups: no line begins with 'sentinel monitor'"),
        (ImportOrigin::Live(_), 0) => format!("{from} has no groups"),
        (ImportOrigin::Cluster(_), 0) => "the cluster has no groups".to_owned(),
        (_, left_out) => format!("--group and --without exclude every group ({left_out})"),
    }
}

/// Reports whether the import is complete, given the number of failures and a fresh plan. Returns
/// the exit code.
fn finish(failed: usize, again: &ImportPlan) -> anyhow::Result<u8> {
    if failed == 0 && again.is_done_but_for_secrets() {
        say("Done.\n");
        return Ok(EXIT_OK);
    }
    let first = if failed > 0 { "fix the errors above, then " } else { "" };
    say(&format!("The import is incomplete ({}): {first}run the command again.\n", again.summary()));
    Ok(EXIT_FAILED)
}

fn make_plan(import: &ImportJob, source: &ImportSource, present: &ClusterState) -> ImportPlan {
    match &import.origin {
        ImportOrigin::Cluster(mode) => ImportPlan::mode_only(present, *mode, &import.options),
        ImportOrigin::File(_) | ImportOrigin::Live(_) => ImportPlan::new(source, present, &import.options),
    }
}

async fn read_source(import: &ImportJob) -> anyhow::Result<ImportSource> {
    match &import.origin {
        ImportOrigin::File(path) => {
            let conf = sentinel_files::read(path)?;
            match import.skip_refused {
                true => Ok(conf.skip_refused()),
                false => sentinel_files::checked(conf, path),
            }
        }
        ImportOrigin::Live(sentinel) => {
            let (mut source, place) = (ask_sentinel(sentinel).await, &sentinel.address);
            if source.is_err() && sentinel.login.tls.is_none() && tls_only::is_tls_only(place.to_string()).await {
                source = source.context("it accepts only TLS: use --from-tls --tls-ca-cert-file FILE");
            }
            let source = source.with_context(|| format!("the Sentinel at {place}"))?;
            Ok(find_tls(source).await)
        }
        ImportOrigin::Cluster(_) => Ok(ImportSource::default()),
    }
}

/// Enables TLS for groups whose primary accepts only TLS. A Sentinel does not report this, so the
/// primaries are probed.
async fn find_tls(mut source: ImportSource) -> ImportSource {
    let primaries: Vec<_> = source.groups.iter().map(|group| group.primary.clone()).collect();
    let behind_tls = tls_only::among(&primaries).await;
    let speak_tls = source.groups.iter_mut().filter(|group| behind_tls.contains(&group.primary));
    speak_tls.for_each(|group| group.use_tls("its primary accepts only TLS"));
    source
}

async fn ask_sentinel(sentinel: &RemoteServer) -> anyhow::Result<ImportSource> {
    let mut link = sentinel.login.dial_kind(SENTINEL_PROBE_COMMAND, &sentinel.address, CONNECT_TIMEOUT).await?;
    let masters = link.call(&[request(["SENTINEL", "MASTERS"])], CALL_TIMEOUT).await;
    if let Some(why) = sentinel.login.find_auth_error(&masters, 1, "--from-password-file") {
        anyhow::bail!(why.replace("the node", "it"));
    }
    let masters = masters?;
    let mut live = read_masters(&masters[0])?;
    for groups in live.chunks_mut(GROUPS_AT_ONCE) {
        let ask = |words: fn(&str) -> [&str; 3]| -> Vec<Vec<Bytes>> {
            groups.iter().map(|group| request(words(group.name.as_str()))).collect()
        };
        let replicas = ask(|name| ["SENTINEL", "REPLICAS", name]);
        let slaves = ask(|name| ["SENTINEL", "SLAVES", name]);
        let sentinels = ask(|name| ["SENTINEL", "SENTINELS", name]);
        let mut replicas = call(&mut link, &replicas).await?;
        if replicas.iter().any(|answer| matches!(answer, RedisReply::Error(_))) {
            // Sentinels before Redis 5.0 know only SENTINEL SLAVES.
            replicas = call(&mut link, &slaves).await?;
        }
        let sentinels = call(&mut link, &sentinels).await?;
        for (group, (replicas, sentinels)) in groups.iter_mut().zip(replicas.iter().zip(&sentinels)) {
            group.complete(replicas, sentinels).with_context(|| format!("group {}", group.name))?;
        }
    }
    let noticed_lines = line_requests::ask_sentinel(&mut link, &sentinel.login).await?;
    Ok(ImportSource { groups: live, noticed_lines, ..ImportSource::default() })
}

async fn call(link: &mut Link, requests: &[Vec<Bytes>]) -> anyhow::Result<Vec<RedisReply>> {
    Ok(link.call(requests, CALL_TIMEOUT).await?)
}

/// Import-related requests on a connection to a node.
trait ImportRequests {
    /// Fetches the cluster's current state. Waits for a node that has only just started.
    async fn look(&mut self) -> anyhow::Result<ClusterState>;

    /// Applies the plan one group at a time, so that the progress is known if the connection drops.
    /// Returns the number of groups that failed. With `insists`, the nodes may manage groups that
    /// Sentinels still monitor.
    async fn carry_out(&mut self, plan: &ImportPlan, insists: bool) -> anyhow::Result<usize>;

    async fn users(&mut self) -> anyhow::Result<Users>;

    /// Applies the user changes. Returns the number of users that could not be set.
    async fn set_users(&mut self, users: &[UserPlan]) -> anyhow::Result<usize>;

    /// Applies the change of one group. Returns the node's error reply, if any.
    async fn do_one(&mut self, group: &GroupPlan, insists: bool) -> anyhow::Result<Option<String>>;
}

impl ImportRequests for NodeClient {
    async fn look(&mut self) -> anyhow::Result<ClusterState> {
        let place = self.address.clone();
        let context = || format!("the node at {place}");
        let clock = Clock::start();
        let until = clock.now().plus(READY_TIMEOUT_MS);
        let asked = [request(["INFO", "raft"]), request(["CFG", "GROUPS"])];
        loop {
            let answers = self.query_all(&asked, CALL_TIMEOUT).await.with_context(context)?;
            match ClusterState::read(&answers[0], &answers[1]) {
                Err(ReplyError::NotReady(_)) if clock.now() < until => {
                    clock.sleep_until(clock.now().plus(READY_POLL_INTERVAL_MS)).await;
                }
                read => return read.with_context(context),
            }
        }
    }

    async fn carry_out(&mut self, plan: &ImportPlan, insists: bool) -> anyhow::Result<usize> {
        let mut failed = 0;
        for group in plan.groups.iter().filter(|group| !group.is_done()) {
            match self.do_one(group, insists).await? {
                None => say(&format!("{}: done\n", group.name)),
                Some(refusal) if ErrorReplyKind::of(&refusal).requires_auth() => bail!(
                    "{}: remote changes need a user. Run this on the host of {}, or pass --node-user and --node-password-file",
                    group.name,
                    self.address
                ),
                Some(refusal) => {
                    failed += 1;
                    complain!("cfgserver: {}: {}", group.name, group.explain(&refusal));
                }
            }
        }
        Ok(failed)
    }

    async fn users(&mut self) -> anyhow::Result<Users> {
        let place = self.address.clone();
        let context = || format!("the node at {place}");
        let answers = self.query_all(&[request(["ACL", "LIST"])], CALL_TIMEOUT).await;
        let answers = answers.with_context(context)?;
        read_users(&answers[0]).with_context(context)
    }

    async fn set_users(&mut self, users: &[UserPlan]) -> anyhow::Result<usize> {
        let mut failed = 0;
        for user in users.iter().filter(|user| !user.is_done()) {
            let words: Vec<Bytes> = user.request().into_iter().map(Bytes::from).collect();
            let answers = call(&mut self.link, &[words]).await;
            let answers = answers.with_context(|| {
                format!("user {} may or may not have been imported: run the command again", user.name)
            })?;
            match error_text(&answers[0]) {
                None => say(&format!("user {}: done\n", user.name)),
                Some(refusal) => {
                    failed += 1;
                    complain!("cfgserver: user {}: {refusal}", user.name);
                }
            }
        }
        Ok(failed)
    }

    async fn do_one(&mut self, group: &GroupPlan, insists: bool) -> anyhow::Result<Option<String>> {
        for mut words in group.requests() {
            if insists {
                // Giving `mode manage` twice overrides the node's refusal to manage a group that Sentinels watch.
                let manage = [MODE.name, mode_name(GroupMode::Manage)].map(str::to_owned);
                let is_there = words.windows(manage.len()).any(|pair| pair == manage);
                words.extend(is_there.then_some(manage).into_iter().flatten());
            }
            let words: Vec<Bytes> = words.into_iter().map(Bytes::from).collect();
            let context = || {
                let (node, name) = (&self.address, &group.name);
                format!("the node at {node}: group {name} may or may not have been imported: run the command again")
            };
            let answers = call(&mut self.link, &[words]).await.with_context(context)?;
            match &answers[0] {
                RedisReply::Simple(_) => {}
                RedisReply::Error(text) => return Ok(Some(text.to_string())),
                _ => bail!("the node at {} sent an unexpected reply", self.address),
            }
        }
        Ok(None)
    }
}
