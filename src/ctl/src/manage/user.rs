//! `cfgserver user`.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context;
use cfgserver_client::ask::{EXIT_FAILED, EXIT_OK};
use cfgserver_client::login::ClusterClient;
use cfgserver_client::operator::Operator;
use cfgserver_client::replies;
use cfgserver_client::terminal::say_document;
use cfgserver_io::random;
use cfgserver_io::secret::Secret;
use cfgserver_model::access::PasswordHash;
use cfgserver_state::sentinel::errors::ErrorReplyKind;
use clap::{Args, ValueEnum};
use serde::Serialize;
use serde_json::json;

use super::{ChangeOptions, Confirmation, ListOptions, query_member, refused};
use crate::changes::{CommandRefused, run_command};
use crate::fleet_file::PlanDetail;
use crate::status::ColumnAlign::Left;
use crate::status::{Column, table};

pub const HELP: &str = "\
Examples:
  cfgserver user add shop --role app                                 # prints a new password once
  cfgserver user add agent --role agent --password-file agent.password
  cfgserver user list

Exit codes: 0 done, 1 refused or failed, 64 invalid command line.";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Role {
    /// Operators: everything
    Admin,
    /// Applications with a Sentinel client: lookups and events
    App,
    /// Agents, proxies and HAProxy health checks
    Agent,
    /// Instances under cfgserver run
    Run,
    /// Exporters, Prometheus and the web UI
    Monitoring,
}

impl Role {
    fn name(self) -> String {
        self.to_possible_value()
            .map(|value| value.get_name().to_owned())
            .unwrap_or_default()
    }

    fn rules(self) -> impl Iterator<Item = &'static str> {
        let rules = match self {
            Self::Admin => "allkeys allchannels allcommands",
            Self::App => {
                "allchannels +@connection +@pubsub -@admin -publish +info +role +sentinel|ckquorum +sentinel|get-master-addr-by-name \
                 +sentinel|get-primary-addr-by-name +sentinel|master +sentinel|masters +sentinel|primaries +sentinel|primary \
                 +sentinel|replicas +sentinel|sentinels +sentinel|slaves"
            }
            Self::Agent => {
                "allchannels +ping +info +client|setname +client|setinfo +subscribe +psubscribe +unsubscribe +punsubscribe \
                 +sentinel|get-master-addr-by-name +sentinel|master +sentinel|masters +sentinel|replicas +sentinel|slaves +cfg|topology \
                 +cfg|proxy"
            }
            Self::Run => {
                "allchannels +ping +info +subscribe +sentinel +cfg|by +cfg|get +cfg|inherit +cfg|monitor +cfg|start \
                 +cfg|status"
            }
            Self::Monitoring => {
                "+ping +info +role +client|setname +client|setinfo +sentinel|ckquorum +sentinel|master +sentinel|masters \
                 +sentinel|replicas +sentinel|sentinels +sentinel|slaves +cfg|explain +cfg|metrics +cfg|nodes \
                 +cfg|proxies +cfg|rollout +cfg|status"
            }
        };
        rules.split(' ')
    }

    /// Returns the role that has the same rules for commands as a line of `ACL LIST`.
    fn of(line: &str) -> Option<Self> {
        fn for_commands<'a>(rules: impl Iterator<Item = &'a str>) -> BTreeSet<&'a str> {
            let rules = rules.map(|rule| if rule == "allcommands" { "+@all" } else { rule });
            rules
                .filter(|rule| rule.starts_with(['+', '-']) && *rule != "-@all")
                .collect()
        }
        let own = for_commands(line.split(' ').skip(2));
        Self::value_variants()
            .iter()
            .copied()
            .find(|role| for_commands(role.rules()) == own)
    }
}

#[derive(Debug, Args)]
pub struct AddOptions {
    /// Name of the user
    #[arg(value_name = "NAME")]
    name: String,
    /// What the user may do
    #[arg(long, value_enum, ignore_case = true)]
    role: Role,
    /// File containing the user's password. If it does not exist, it is created with a new one [default: print a new one]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    #[command(flatten)]
    change: ChangeOptions,
}

#[derive(Debug, Args)]
pub struct RemoveOptions {
    /// Name of the user
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    change: ChangeOptions,
}

#[derive(Debug, Serialize)]
struct User {
    name: String,
    /// `custom` for other rules than those of a role.
    role: String,
    enabled: bool,
    /// Whether the user needs a password.
    password: bool,
}

async fn users(nodes: &ClusterClient) -> anyhow::Result<Vec<User>> {
    let reply = query_member(nodes, &["ACL", "LIST"]).await?;
    let lines = replies::list(&reply, "the users are not a list")?
        .iter()
        .filter_map(|line| line.as_text());
    let user = |line: &str| {
        let has = |flag| line.split(' ').skip(2).any(|word| word == flag);
        User {
            name: line.split(' ').nth(1).unwrap_or_default().to_owned(),
            role: Role::of(line).map_or_else(|| "custom".to_owned(), Role::name),
            enabled: has("on"),
            password: !has("nopass"),
        }
    };
    Ok(lines.map(user).collect())
}

pub fn list(options: &ListOptions, nodes: &ClusterClient) -> anyhow::Result<u8> {
    run_command(nodes, async {
        let users = users(nodes).await?;
        let login = |user: &User| match (user.enabled, user.password) {
            (false, _) => "disabled".to_owned(),
            (true, true) => "password".to_owned(),
            (true, false) => "no password".to_owned(),
        };
        let columns: [Column<'_, User>; 3] = [
            ("USER", Left, &|user| user.name.clone()),
            ("ROLE", Left, &|user| user.role.clone()),
            ("LOGIN", Left, &login),
        ];
        say_document(options.json, &users, || {
            table(&columns, &users, PlanDetail::Full, 0, "", 0)
        })?;
        Ok(EXIT_OK)
    })
}

/// Whether a refusal shows that the user was not created.
fn is_final(CommandRefused(why): &CommandRefused) -> bool {
    ErrorReplyKind::of(why) != ErrorReplyKind::OutcomeUnknown
}

fn write_password(path: &Path, password: &str) -> anyhow::Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| writeln!(file, "{password}").and_then(|()| file.sync_all()));
    written.with_context(|| format!("cannot write {}", path.display()))
}

pub fn add(options: &AddOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let (change, name, role) = (
        options.change.begin(operator, nodes),
        options.name.as_str(),
        options.role,
    );
    run_command(nodes, async {
        if users(nodes).await?.iter().any(|user| user.name == name) {
            return Err(refused(format!("user {name} exists")));
        }
        let file = options.password_file.as_deref();
        let given = file
            .filter(|file| file.exists())
            .map(|file| Secret::read(file, "password-file"))
            .transpose()?;
        let new = (given.is_none() && !change.is_dry_run())
            .then(random::hex::<24>)
            .transpose()?;
        // Save the password first: a user whose password is lost would have to be removed.
        let created = file.zip(new.as_ref());
        created
            .map(|(file, password)| write_password(file, password))
            .transpose()?;
        let password = given.as_ref().map(Secret::bytes).or(new.as_ref().map(String::as_bytes));
        let hash = format!("#{}", PasswordHash::of(password.unwrap_or_default()).as_str());
        let rules = Vec::from_iter(role.rules());
        let words = [&["ACL", "SETUSER", name, "on", &hash], &rules[..]].concat();
        if let Err(error) = change.send(&words).await {
            if let Some((file, _)) = created.filter(|_| error.downcast_ref().is_some_and(is_final)) {
                _ = fs::remove_file(file);
            }
            return Err(error);
        }
        let shown = new.as_ref().filter(|_| file.is_none());
        let document = json!({ "user": name, "role": role.name(), "rules": rules, "password": shown });
        change.report(
            document,
            ["Added", "add"],
            &format!("user {name} with the role {}", role.name()),
        );
        match (shown, created) {
            _ if options.change.json => {}
            (Some(password), _) => change.tell(&format!("Its password, which is not shown again: {password}")),
            (_, Some((file, _))) => change.tell(&format!("Its password is in {}.", file.display())),
            _ if change.is_dry_run() => change.tell(&format!("Its rules: {}", rules.join(" "))),
            _ => {}
        }
        Ok(EXIT_OK)
    })
}

pub fn remove(options: &RemoveOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let (change, name) = (options.change.begin(operator, nodes), options.name.as_str());
    run_command(nodes, async {
        if !users(nodes).await?.iter().any(|user| user.name == name) {
            return Err(refused(format!(
                "there is no user {name}. To list the users: cfgserver user list"
            )));
        }
        if name == nodes.login.user {
            return Err(refused(format!(
                "you are logged in as {name}: run this as another user, or on a node's own host"
            )));
        }
        if !change.confirm(
            &options.confirmation,
            "user remove",
            &format!("Remove user {name}, and close its connections?"),
        )? {
            return Ok(EXIT_FAILED);
        }
        change.send(&["ACL", "DELUSER", name]).await?;
        Ok(change.report(json!({ "user": name }), ["Removed", "remove"], &format!("user {name}")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_the_rules_of_each_role() {
        let page = include_str!("../../../../docs/security/authentication.md");
        for role in Role::value_variants() {
            let rules = format!(" on >PASSWORD {}\n", Vec::from_iter(role.rules()).join(" "));
            assert!(page.contains(&rules), "{}", role.name());
        }
    }
}
