//! `cfgserver password`: rotates the passwords of the Redis instances, and declares their users.

use std::path::PathBuf;

use cfgserver_client::ask::{EXIT_OK, EXIT_PENDING, FLEET_TIMEOUT, parse_document};
use cfgserver_client::login::ClusterClient;
use cfgserver_client::operator::Operator;
use cfgserver_client::terminal::say;
use cfgserver_io::secret::Secret;
use cfgserver_model::text::{count, shell};
use cfgserver_model::{Address, user_or_default};
use cfgserver_protocol::{NewPassword, PasswordAction, PasswordOrigin, PasswordReport, PasswordRequest};
use cfgserver_state::sentinel::errors::ErrorReplyKind::{self, Generic, Loading, NoLeader, OutcomeUnknown};
use cfgserver_state::sentinel::errors::TOO_OLD;
use clap::Args;

use super::{Change, ChangeOptions, refused};
use crate::changes::run_command;

pub const HELP: &str = "\
Examples:
  cfgserver password set orders --file new.password      # the old and the new password are valid
  cfgserver password drop-old orders                     # once the clients have moved
  cfgserver password set --all --user app --file app.password --rules '~app:* +@read +@write'

The nodes give the change to every instance, also to one that is down or joins later. Setting the old password again swaps the two.
For the users of the nodes themselves, see cfgserver user.

Exit codes: 0 done, 2 a reachable instance lacks the change, 1 refused or failed, 64 invalid command line.";

/// How many refusals or instances are named.
const NAMED_MAX: usize = 5;

#[derive(Debug, Args)]
struct Targets {
    /// Groups, pools or Redis Clusters
    #[arg(value_name = "NAME", required_unless_present = "all")]
    names: Vec<String>,
    /// Every group and Redis Cluster
    #[arg(long, conflicts_with = "names")]
    all: bool,
}

#[derive(Debug, Args)]
pub struct SetOptions {
    #[command(flatten)]
    targets: Targets,
    /// File containing the new password; not needed to change only the rules of a declared user
    #[arg(long, value_name = "FILE", required_unless_present = "rules")]
    file: Option<PathBuf>,
    /// The Redis user [default: the default user]
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Declare the user with these ACL rules, so that it exists on every instance; off revokes it
    #[arg(long, value_name = "RULES", requires = "user", allow_hyphen_values = true)]
    rules: Option<String>,
    /// For scripts: skip missing groups and those whose nodes have this password or none, and refuse a dropped password
    #[arg(long)]
    if_changed: bool,
    #[command(flatten)]
    change: ChangeOptions,
}

#[derive(Debug, Args)]
pub struct DropOptions {
    #[command(flatten)]
    targets: Targets,
    /// The Redis user; may be repeated [default: the only one that has an old password]
    #[arg(long, value_name = "NAME")]
    user: Vec<String>,
    /// Drop it although some connections are older than the new password
    #[arg(long)]
    force: bool,
    /// Like --force, and close the user's connections, so that whoever has only the old password is out at once
    #[arg(long)]
    reconnect: bool,
    #[command(flatten)]
    change: ChangeOptions,
}

pub fn set(options: &SetOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let change = options.change.begin(operator, nodes);
    run_command(nodes, async {
        let secret = options.file.as_deref().map(|file| Secret::read(file, "--file")).transpose()?;
        let password = secret.as_ref().map(Secret::bytes).unwrap_or_default();
        let password = str::from_utf8(password).map_err(|_| refused("the password is not valid UTF-8"))?;
        let user = options.user.clone().unwrap_or_default();
        let origin = if options.if_changed { PasswordOrigin::Script } else { PasswordOrigin::Operator };
        let wish = NewPassword {
            user: user.clone(),
            password: password.to_owned().into(),
            rules: options.rules.clone(),
            origin,
        };
        let report = send(change, &options.targets, PasswordAction::Set(wish)).await?;
        let part = if secret.is_some() { "password" } else { "rules" };
        let what = format!("the {part} of the user {}", user_or_default(&user));
        let code = show(change, &report, ["Set", "set"], &what);
        if secret.is_some() && !report.rotating.is_empty() {
            let targets: Vec<String> = options.targets.names.iter().map(shell::operand).collect();
            let targets = if options.targets.all { "--all".to_owned() } else { targets.join(" ") };
            let user = options.user.iter().map(|user| shell::option("--user", user) + " ").collect::<String>();
            change.tell(&format!(
                "Clients can still log in as before. Once all use the new password: cfgserver password drop-old {user}{targets}"
            ));
        }
        Ok(code)
    })
}

pub fn drop_old(options: &DropOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let change = options.change.begin(operator, nodes);
    run_command(nodes, async {
        let action =
            PasswordAction::DropOld { users: options.user.clone(), force: options.force, reconnect: options.reconnect };
        let report = send(change, &options.targets, action).await?;
        Ok(show(change, &report, ["Dropped", "drop"], "the old password"))
    })
}

async fn send(change: Change<'_>, targets: &Targets, action: PasswordAction) -> anyhow::Result<PasswordReport> {
    let request = PasswordRequest { names: targets.names.clone(), action, dry_run: change.is_dry_run() };
    let words = ["CFG", "PASSWORD", "CHANGE", &serde_json::to_string(&request)?];
    let reply = change.nodes.send_slow_change(change.operator, &words, FLEET_TIMEOUT).await?;
    let report: PasswordReport = parse_document(reply)?.map_err(refused)?;
    check(&report)?;
    Ok(report)
}

fn check(report: &PasswordReport) -> anyhow::Result<()> {
    let mut lines: Vec<String> = report.refused.iter().take(NAMED_MAX).cloned().collect();
    if report.refused.len() > NAMED_MAX {
        lines.push(format!("and {}", count((report.refused.len() - NAMED_MAX) as u64, "more group")));
    }
    if lines.is_empty() { Ok(()) } else { Err(refused(lines.join("\n"))) }
}

/// Refuses settings with which the nodes could no longer log in to a group's instances.
pub(super) async fn check_login(nodes: &ClusterClient, group: &str, settings: &[&str]) -> anyhow::Result<()> {
    if settings.is_empty() {
        return Ok(());
    }
    let words = [&["CFG", "PASSWORD", "CHECK", group], settings].concat();
    match nodes.query_document(&words).await? {
        Ok(report) => check(&report),
        // The leader is of an earlier release.
        Err(refusal) if refusal.contains(TOO_OLD) => Ok(()),
        Err(refusal) => match ErrorReplyKind::of(&refusal) {
            Loading | NoLeader | OutcomeUnknown | Generic => Err(refused(format!("cannot test the login: {refusal}"))),
            // A user who may change settings need not have the right to this check. The change itself reports the other errors.
            _ => Ok(()),
        },
    }
}

fn show(change: Change<'_>, report: &PasswordReport, [done, to_do]: [&str; 2], what: &str) -> u8 {
    let groups = match report.changed.as_slice() {
        [name] => name.to_string(),
        several => count(several.len() as u64, "group"),
    };
    if change.options.json {
        let mut document = serde_json::json!(report);
        document["dry-run"] = change.is_dry_run().into();
        say(&format!("{document}\n"));
    } else if report.changed.is_empty() {
        change.tell("There is nothing to change.");
    } else if change.is_dry_run() {
        change.tell(&format!("Would {to_do} {what} in {groups}."));
    } else {
        change.tell(&format!("{done} {what} in {groups}."));
    }
    if !report.unreachable.is_empty() {
        change.tell(&format!("Unreachable, and changed as soon as it is back: {}.", some_of(&report.unreachable)));
    }
    if !report.unsaved.is_empty() {
        change.tell(&format!(
            "Not saved in the files of {}. After a restart, an instance has its old passwords until the leader has corrected them. To \
             avoid that, put the new password into requirepass, masterauth and the user lines of its files.",
            some_of(&report.unsaved)
        ));
    }
    for (address, why) in report.pending.iter().take(NAMED_MAX) {
        change.tell(&format!("! {address} lacks the change, and the leader keeps trying: {why}"));
    }
    if report.pending.is_empty() { EXIT_OK } else { EXIT_PENDING }
}

fn some_of(instances: &[Address]) -> String {
    let mut named: Vec<String> = instances.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    if instances.len() > NAMED_MAX {
        named.push(format!("and {} more", instances.len() - NAMED_MAX));
    }
    named.join(", ")
}
