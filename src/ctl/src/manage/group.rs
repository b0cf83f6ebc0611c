//! `cfgserver group`.

use std::path::PathBuf;
use std::time::Duration;

use cfgserver_api::commands::check_setting;
use cfgserver_client::ask::{EXIT_FAILED, EXIT_OK, EXIT_PENDING, block_on, request};
use cfgserver_client::login::{ClusterClient, error_text};
use cfgserver_client::operator::Operator;
use cfgserver_client::replies::{self, Fields};
use cfgserver_client::terminal::{say_document, say_sanitized};
use cfgserver_io::secret::Secret;
use cfgserver_maintenance::fleet::{describe_sentinels, hidden_sentinels_warning, sentinel_conflict_warning};
use cfgserver_model::replies::ConnectionRefusal;
use cfgserver_model::resp::Reply;
use cfgserver_model::settings::{
    self, AUTH_PASS, AUTH_USER, BUSY_DOWN_AFTER, DOWN_AFTER, MODE, OTHER_AUTH_PASS, REFUSED_AFTER, SettingValueKind,
    TABLE, mode_name,
};
use cfgserver_model::text::{count, format_duration, shell};
use cfgserver_model::{DurationMs, Endpoint, GroupMode, GroupName, HostPort, Setting, SetupFault, parse_duration};
use cfgserver_state::sentinel::errors::{ErrorReplyKind, INVALID_GROUP_NAME, INVALID_HOST};
use clap::Args;
use serde_json::json;

use super::password::check_login;
use super::{Change, ChangeOptions, Confirmation, node, query, refused};
use crate::admission::{self, Candidate, Verdict};
use crate::changes::{parse_duration_arg, run_command};
use crate::status::{self, StatusOptions, StatusView};

pub const HELP: &str = "\
Examples:
  cfgserver group add orders 10.0.1.1:6379       # the primary; its replicas are discovered
  cfgserver group add orders 10.0.1.1:6379 --auth-pass-file redis.password --set parallel-syncs=2
  cfgserver group set orders down-after-milliseconds=5000
  cfgserver group set orders failover-timeout=inherit
  cfgserver group pause orders --for 2h          # no automatic failover meanwhile
  cfgserver status orders                        # its instances and health

add also checks how Redis is configured, and warns. It changes no file. Repeat it to check again.
A group that Sentinels still monitor is only observed.

Exit codes: 0 done, 2 something needs attention, 1 refused or failed, 64 invalid command line.";

const REDIS_PORT: u16 = 6_379;
/// How long `add` waits for the nodes to reach the primary.
const FIRST_CONTACT_POLLS: usize = 120;
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// A group setting's name and value.
type Assignment = (String, String);

#[derive(Debug, Args)]
pub struct AddOptions {
    /// Name of the group, which clients use as the master name
    #[arg(value_name = "GROUP")]
    name: String,
    /// The primary
    #[arg(value_name = "HOST[:PORT]", value_parser = instance)]
    primary: HostPort,
    /// Number of nodes that must see the primary down [default: a majority]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    quorum: Option<u32>,
    /// A setting, such as down-after-milliseconds=3000; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = assignment)]
    set: Vec<Assignment>,
    /// Test whether Redis can save its role, by sending CONFIG REWRITE. That changes redis.conf, as the first failover would
    #[arg(long)]
    check_rewrite: bool,
    #[command(flatten)]
    login: InstanceLogin,
    #[command(flatten)]
    change: ChangeOptions,
}

#[derive(Debug, Args)]
struct InstanceLogin {
    /// File containing the password of the Redis instances
    #[arg(long, value_name = "FILE")]
    auth_pass_file: Option<PathBuf>,
    /// User on the Redis instances
    #[arg(long, value_name = "NAME")]
    auth_user: Option<String>,
}

#[derive(Debug, Args)]
pub struct RemoveOptions {
    /// Name of the group
    #[arg(value_name = "GROUP")]
    name: String,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    change: ChangeOptions,
}

#[derive(Debug, Args)]
pub struct ListOptions {
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Print only the names, one per line
    #[arg(long, conflicts_with = "json")]
    names: bool,
}

#[derive(Debug, Args)]
pub struct ShowOptions {
    /// Name of the group
    #[arg(value_name = "GROUP")]
    name: String,
    /// Also show the settings that have their built-in values
    #[arg(long)]
    full: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub struct SetOptions {
    /// Name of the group
    #[arg(value_name = "GROUP")]
    name: String,
    /// The settings; cfgserver group show --full lists them
    #[arg(value_name = "KEY=VALUE", value_parser = assignment, required_unless_present_any = ["auth_pass_file", "auth_user"])]
    settings: Vec<Assignment>,
    #[command(flatten)]
    login: InstanceLogin,
    #[command(flatten)]
    change: ChangeOptions,
}

#[derive(Debug, Args)]
pub struct PauseOptions {
    /// Name of the group
    #[arg(value_name = "GROUP")]
    name: String,
    /// Resume automatically after this time, such as 30m or 2h
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration_arg)]
    for_ms: Option<DurationMs>,
    #[command(flatten)]
    change: ChangeOptions,
}

#[derive(Debug, Args)]
pub struct ResumeOptions {
    /// Name of the group
    #[arg(value_name = "GROUP")]
    name: String,
    #[command(flatten)]
    change: ChangeOptions,
}

pub(super) fn instance(text: &str) -> Result<HostPort, String> {
    HostPort::parse_with_default_port(text, REDIS_PORT).map_err(|error| error.to_string())
}

fn assignment(text: &str) -> Result<Assignment, String> {
    let (name, value) = text.split_once('=').ok_or("expected KEY=VALUE, such as down-after-milliseconds=3000")?;
    let known = || Vec::from_iter(TABLE.iter().map(|row| row.name)).join(", ");
    let row = settings::find(name.trim().replace('_', "-").as_bytes());
    let row = row.ok_or_else(|| format!("no setting is called {name}: expected one of {}", known()))?;
    Ok((row.name.to_owned(), value.to_owned()))
}

/// Settings that the operator has given, checked as far as that needs no node.
struct Assignments(Vec<Assignment>);

impl Assignments {
    fn of(given: &[Assignment], login: &InstanceLogin) -> anyhow::Result<Self> {
        let mut all = given.to_vec();
        all.extend(login.auth_user.clone().map(|user| ("auth-user".to_owned(), user)));
        if let Some(file) = &login.auth_pass_file {
            let password = Secret::read(file, "auth-pass-file")?;
            all.push(("auth-pass".to_owned(), String::from_utf8_lossy(password.bytes()).into_owned()));
        }
        for assignment in &all {
            if let Err(reply) = check_setting(&assignment.0, &request(&Self::values(assignment))) {
                let (name, value) = assignment;
                let is_time = name.ends_with("-milliseconds") || name.ends_with("-timeout");
                let ms = parse_duration(value).filter(|_| is_time);
                let hint = ms.map(|ms| format!(": give milliseconds, as in {name}={ms}"));
                return Err(refused(error_text(&reply).unwrap_or_default().to_owned() + &hint.unwrap_or_default()));
            }
        }
        Ok(Self(all))
    }

    /// Splits the values that are several words in a request, such as `until +2h`.
    fn values((name, value): &Assignment) -> Vec<&str> {
        match settings::find(name.as_bytes()).map(|row| &row.kind) {
            Some(SettingValueKind::Automatic | SettingValueKind::Renamed) => value.splitn(2, ' ').collect(),
            _ => vec![value],
        }
    }

    fn words(&self) -> impl Iterator<Item = &str> {
        self.0.iter().flat_map(|one| [one.0.as_str()].into_iter().chain(Self::values(one)))
    }

    /// Returns the names and values of the settings with which the nodes log in, and with them the mode, which their check depends on.
    fn login(&self) -> Vec<&str> {
        let names = [&AUTH_USER, &AUTH_PASS, &OTHER_AUTH_PASS].map(|row| row.name);
        if !names.iter().any(|name| self.has(name)) {
            return Vec::new();
        }
        let login = self.0.iter().filter(|(name, _)| names.contains(&name.as_str()) || name == MODE.name);
        login.flat_map(|(name, value)| [name.as_str(), value]).collect()
    }

    fn without_secrets(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| {
            let is_secret = settings::find(name.as_bytes()).is_some_and(|row| row.is_secret);
            (name.as_str(), if is_secret && !value.is_empty() { "******" } else { value })
        })
    }

    fn to_text(&self) -> String {
        Vec::from_iter(self.without_secrets().map(|(name, value)| format!("{name}={value}"))).join(", ")
    }

    fn has(&self, wanted: &str) -> bool {
        self.0.iter().any(|(name, _)| name == wanted)
    }

    fn quorum(&self) -> Option<u32> {
        let (_, quorum) = self.0.iter().rfind(|(name, _)| name == "quorum")?;
        quorum.parse().ok()
    }

    fn to_json(&self) -> serde_json::Value {
        self.without_secrets().collect()
    }
}

/// Returns the reply to `SENTINEL MASTER`; `None` if there is no such group.
async fn find(nodes: &ClusterClient, name: &str) -> anyhow::Result<Option<Reply>> {
    match nodes.query(&["SENTINEL", "MASTER", name]).await? {
        Ok(reply) => Ok(Some(reply)),
        Err(refusal) if ErrorReplyKind::of(&refusal) == ErrorReplyKind::NoSuchGroup => Ok(None),
        Err(refusal) => Err(refused(refusal)),
    }
}

pub(super) async fn existing(nodes: &ClusterClient, name: &str) -> anyhow::Result<Reply> {
    let missing = || refused(format!("there is no group {name}. To list the groups: cfgserver group list"));
    find(nodes, name).await?.ok_or_else(missing)
}

/// Returns the warnings in a reply to `SENTINEL MASTER`.
fn warnings(entry: &Reply) -> Vec<String> {
    let fields = Fields::parse(entry).ok();
    let all = fields.as_ref().and_then(|fields| fields.get("warning"));
    let each = all.unwrap_or_default().split_terminator("; ");
    each.map(str::to_owned).collect()
}

/// Whether an entry of `SENTINEL MASTER` or `SENTINEL REPLICAS` is the instance at `place`.
fn is_at(entry: &Reply, place: &HostPort) -> bool {
    Fields::parse(entry).is_ok_and(|fields| {
        let is_host = ["ip", "host-name"].iter().any(|name| fields.get(name) == Some(&place.host));
        is_host && fields.number("port") == Some(place.port.into())
    })
}

/// Whether the instance at `place` is a member of the group whose primary is `primary`.
pub(super) async fn has_member(
    nodes: &ClusterClient,
    (name, primary): (&str, &Reply),
    place: &HostPort,
) -> anyhow::Result<bool> {
    let replicas = query(nodes, &["SENTINEL", "REPLICAS", name]).await?;
    let replicas = replies::list(&replicas, "the replicas are not a list")?;
    Ok(replicas.iter().chain([primary]).any(|entry| is_at(entry, place)))
}

/// Returns how many replicas of a group have this port.
pub(super) async fn replicas_on_port(nodes: &ClusterClient, name: &str, port: u16) -> anyhow::Result<usize> {
    let replicas = query(nodes, &["SENTINEL", "REPLICAS", name]).await?;
    let has_port = |entry: &&Reply| Fields::parse(entry).is_ok_and(|fields| fields.number("port") == Some(port.into()));
    Ok(replies::list(&replicas, "the replicas are not a list")?.iter().filter(has_port).count())
}

pub fn add(options: &AddOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let (change, name, primary) = (options.change.begin(operator, nodes), options.name.as_str(), &options.primary);
    run_command(nodes, async {
        let group = GroupName::new(name).map_err(|_| refused(INVALID_GROUP_NAME))?;
        let mut settings = Assignments::of(&options.set, &options.login)?;
        if let Some(known) = find(nodes, name).await? {
            if !has_member(nodes, (name, &known), primary).await? {
                return Err(refused(format!("group {name} exists, and {primary} is not one of its instances")));
            }
            // Repeating the command must not repoint a group that has failed over since, so change only its settings.
            let quorum = options.quorum.map(|quorum| ("quorum".to_owned(), quorum.to_string()));
            let settings = Assignments(settings.0.into_iter().chain(quorum).collect());
            check_login(nodes, name, &settings.login()).await?;
            if !settings.0.is_empty() {
                change.send(&Vec::from_iter(["SENTINEL", "SET", name].into_iter().chain(settings.words()))).await?;
            }
            let warnings = check_instances(change, options).await;
            let document =
                json!({ "group": name, "added": false, "settings": settings.to_json(), "warnings": warnings });
            let changed = match settings.to_text() {
                text if text.is_empty() => text,
                text => format!(", and set {text}"),
            };
            let what = format!("group {name}, which exists{changed}");
            change.report(document, ["Kept", "keep"], &what);
            print_warnings(nodes, &warnings);
            return Ok(EXIT_OK);
        }
        let admitted = admit(nodes, &group, primary, &mut settings).await?;
        if primary.ip().is_none() {
            enable_host_names(change).await?;
        }
        let voters = voters(nodes).await?;
        let quorum = options.quorum.unwrap_or(voters / 2 + 1);
        let (port, quorum_text) = (primary.port.to_string(), quorum.to_string());
        let words = ["CFG", "MONITOR", name, &primary.host, &port, &quorum_text];
        change.send(&Vec::from_iter(words.into_iter().chain(settings.words()))).await?;
        let problem = match change.is_dry_run() {
            true => None,
            false => first_contact(nodes, &group).await?,
        };
        let mut warnings = admitted.about_group;
        if change.is_dry_run() {
            warnings.extend(admitted.about_instances);
        } else if problem.is_none() {
            // Now the probes also know which commands the instances deny.
            warnings.extend(check_instances(change, options).await);
        }
        let problem = problem.or_else(|| quorum_problem(quorum, voters));
        let timings = match change.is_dry_run() {
            true => None,
            false => timings(nodes, name).await,
        };
        let document = json!({
            "group": name, "added": true, "primary": primary.to_string(), "quorum": quorum, "settings": settings.to_json(), "problem": problem,
            "timings": timings.as_ref().map(Assignments::to_json), "warnings": warnings,
        });
        change.report(document, ["Added", "add"], &format!("group {name} with primary {primary} and quorum {quorum}"));
        if let Some(timings) = timings.filter(|_| !options.change.json) {
            // Use stderr: scripts compare stdout with the one line above.
            nodes.print_error(&format!("In force: {}.", timings.to_text()));
        }
        print_warnings(nodes, &warnings);
        problem.iter().for_each(|problem| change.tell(problem));
        Ok(if problem.is_some() { EXIT_PENDING } else { EXIT_OK })
    })
}

/// Returns the mistakes in the configuration of a group's instances. The group is added, so a check that fails is not the command's failure.
async fn check_instances(change: Change<'_>, options: &AddOptions) -> Vec<String> {
    let mut request = vec!["CFG", "CHECK", &options.name];
    if options.check_rewrite && !change.is_dry_run() {
        request.push("REWRITE");
    }
    let why = match change.nodes.query_document(&request).await {
        Ok(Ok(warnings)) => return warnings,
        Ok(Err(refusal)) => refusal,
        Err(error) => error.to_string(),
    };
    vec![format!("the configuration of the instances was not checked: {why}")]
}

fn print_warnings(nodes: &ClusterClient, warnings: &[String]) {
    for warning in warnings {
        nodes.print_error(&format!("Warning: {warning}"));
    }
}

/// Returns the settings that decide when a primary is replaced; `None` if they cannot be read.
async fn timings(nodes: &ClusterClient, name: &str) -> Option<Assignments> {
    let entry = find(nodes, name).await.ok()??;
    let fields = Fields::parse(&entry).ok()?;
    let assignment = |name: &str| Some((name.to_owned(), fields.get(name)?.to_owned()));
    let mut all = vec![assignment(DOWN_AFTER.name)?, assignment(REFUSED_AFTER.name)?];
    if let Some(ms) = busy_down_after_ms(nodes, name).await {
        all.push((BUSY_DOWN_AFTER.name.to_owned(), ms.to_string()));
    }
    Some(Assignments(all))
}

/// Returns a group's time for a busy primary; `None` if it has none, or the node does not tell.
async fn busy_down_after_ms(nodes: &ClusterClient, name: &str) -> Option<DurationMs> {
    let settings = query(nodes, &["CFG", "GET", name, BUSY_DOWN_AFTER.name]).await.ok()?;
    let entry = replies::list(&settings, "the settings are not a list").ok()?.first()?;
    Fields::parse(entry).ok()?.number("value").filter(|ms| *ms > 0)
}

/// The warnings about a group that the leader admits.
struct Admitted {
    about_group: Vec<String>,
    about_instances: Vec<String>,
}

/// Fails unless the leader admits the group. Beside Sentinels, adds mode `observe` to the settings.
async fn admit(
    nodes: &ClusterClient,
    name: &GroupName,
    primary: &HostPort,
    given: &mut Assignments,
) -> anyhow::Result<Admitted> {
    let settings: Vec<Setting> =
        given.0.iter().filter_map(|one| admission::setting(&one.0, &Assignments::values(one))).collect();
    let mode = settings.iter().rev().find(|setting| settings::belongs_to_row(&MODE, setting)).cloned();
    let primary: Endpoint = primary.to_string().parse().map_err(|_| refused(INVALID_HOST))?;
    let Verdict { plan: verdict, unchecked } =
        admission::ask(nodes, vec![Candidate { name: name.clone(), primary, settings }]).await?;
    if let Some(refusal) = verdict.refused.first() {
        return Err(refused(refusal.lines.join("; ")));
    }
    let mut about_group: Vec<String> = unchecked.into_iter().collect();
    match (sentinel_conflict_warning(&verdict.sentinels), mode) {
        (_, Some(Setting::Mode(GroupMode::Observe))) => {}
        (Some(conflict), Some(Setting::Mode(GroupMode::Manage))) => {
            return Err(refused(format!(
                "{conflict} To only observe the group until then, leave out --set mode=manage"
            )));
        }
        (Some(_), _) => {
            given.0.push((MODE.name.to_owned(), mode_name(GroupMode::Observe).to_owned()));
            about_group.push(format!(
                "{}, so the nodes only observe it. Stop every Sentinel, and then run: cfgserver group set {} mode=manage",
                describe_sentinels(&verdict.sentinels),
                shell::operand(name)
            ));
        }
        (None, _) => about_group.extend(hidden_sentinels_warning(&verdict.unseen_sentinels)),
    }
    Ok(Admitted { about_group, about_instances: verdict.mind })
}

async fn voters(nodes: &ClusterClient) -> anyhow::Result<u32> {
    let members = node::members(nodes).await?;
    Ok(members.iter().filter(|node| node.role != "learner").count() as u32)
}

fn quorum_problem(quorum: u32, voters: u32) -> Option<String> {
    let nodes = count(voters.into(), "voting node");
    (quorum > voters).then(|| format!("Its quorum exceeds the {nodes}, so it cannot fail over."))
}

/// Like Sentinel, the nodes refuse a host name until `resolve-hostnames` is on.
async fn enable_host_names(change: Change<'_>) -> anyhow::Result<()> {
    const SETTING: &str = "resolve-hostnames";
    let current = query(change.nodes, &["SENTINEL", "CONFIG", "GET", SETTING]).await?;
    if current.value(SETTING).and_then(Reply::as_text) != Some("yes") {
        change.send(&["SENTINEL", "CONFIG", "SET", SETTING, "yes"]).await?;
        change.tell(&format!("A host name needs {SETTING}, which this command turns on."));
    }
    Ok(())
}

/// Waits until a node has read the primary. Returns what is wrong otherwise, and how to mend it.
async fn first_contact(nodes: &ClusterClient, group: &GroupName) -> anyhow::Result<Option<String>> {
    let name = group.as_str();
    let (mut error, operand) = (String::new(), shell::operand(name));
    for _ in 0..FIRST_CONTACT_POLLS {
        if let Some(reply) = find(nodes, name).await? {
            let fields = Fields::parse(&reply)?;
            error = fields.get("last-error").unwrap_or_default().to_owned();
            if fields.get("runid").is_some_and(|id| !id.is_empty()) {
                let is_replica = fields.get("role-reported") == Some("slave");
                let advice = format!(
                    "That instance is a replica. To see whether the group has found its primary: cfgserver status {operand}"
                );
                return Ok(is_replica.then_some(advice));
            }
        }
        if !error.is_empty() {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let kind = ErrorReplyKind::of(&error);
    if let Some(refusal @ (ConnectionRefusal::ProtectedMode | ConnectionRefusal::MaxClients)) =
        ConnectionRefusal::of(&error)
    {
        return Ok(Some(format!("The primary {}", SetupFault::Refuses(refusal).describe(group))));
    }
    Ok(Some(match error.as_str() {
        _ if kind.requires_auth() || kind == ErrorReplyKind::WrongPassword => {
            format!(
                "The primary refuses the nodes ({error}). To give them its password: cfgserver group set --auth-pass-file FILE {operand}"
            )
        }
        "" => format!("The primary has not replied yet. To see more: cfgserver status {operand}"),
        error => format!(
            "The nodes cannot reach the primary ({error}). If its address is wrong: cfgserver group remove {operand}"
        ),
    }))
}

pub fn remove(options: &RemoveOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let change = options.change.begin(operator, nodes);
    let name = options.name.as_str();
    run_command(nodes, async {
        existing(nodes, name).await?;
        let question = format!("Remove group {name}? Clients will no longer find its primary.");
        if !change.confirm(&options.confirmation, "group remove", &question)? {
            return Ok(EXIT_FAILED);
        }
        change.send(&["SENTINEL", "REMOVE", name]).await?;
        Ok(change.report(
            json!({ "group": name }),
            ["Removed", "remove"],
            &format!("group {name}. Its instances keep running"),
        ))
    })
}

pub fn reset(options: &RemoveOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let change = options.change.begin(operator, nodes);
    let name = options.name.as_str();
    run_command(nodes, async {
        existing(nodes, name).await?;
        let question = format!(
            "Reset group {name}? The nodes forget its unreachable replicas. After a restore, they accept even an empty primary."
        );
        if !change.confirm(&options.confirmation, "group reset", &question)? {
            return Ok(EXIT_FAILED);
        }
        change.send(&["SENTINEL", "RESET", &exact_pattern(name)]).await?;
        Ok(change.report(json!({ "group": name }), ["Reset", "reset"], &format!("group {name}")))
    })
}

/// Returns the glob pattern that matches only this name.
fn exact_pattern(name: &str) -> String {
    let mut pattern = String::new();
    for letter in name.chars() {
        if matches!(letter, '*' | '?' | '[' | '\\') {
            pattern.push('\\');
        }
        pattern.push(letter);
    }
    pattern
}

fn status_of(about: StatusView, json: bool, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let options = StatusOptions { about: Some(about), full: true, json, ..StatusOptions::default() };
    status::run(&options, nodes)
}

pub fn list(options: &ListOptions, nodes: &ClusterClient) -> anyhow::Result<u8> {
    if !options.names {
        return status_of(StatusView::Groups, options.json, nodes);
    }
    let groups = block_on(query(nodes, &["CFG", "GROUPS"]))?;
    for group in replies::list(&groups, "the groups are not a list")? {
        say_sanitized(&format!("{}\n", Fields::parse(group)?.get("name").unwrap_or_default()));
    }
    Ok(EXIT_OK)
}

pub fn show(options: &ShowOptions, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let name = options.name.as_str();
    let settings = block_on(async {
        existing(nodes, name).await?;
        query(nodes, &["CFG", "GET", name]).await
    })?;
    let (mut lines, mut values) = (String::new(), serde_json::Map::new());
    for entry in replies::list(&settings, "the settings are not a list")? {
        let fields = Fields::parse(entry)?;
        let [name, value, from] = ["name", "value", "from"].map(|field| fields.get(field).unwrap_or_default());
        values.insert(name.to_owned(), value.into());
        if options.full || from != "built-in" {
            lines += &format!("  {name}={value}  ({from})\n");
        }
    }
    if options.json {
        let status = block_on(nodes.query_document::<serde_json::Map<_, _>>(&["CFG", "STATUS", name]))?;
        let mut status = status.map_err(refused)?;
        status.insert("settings".to_owned(), values.into());
        say_document(true, &status, String::new)?;
        return Ok(EXIT_OK);
    }
    let code = status_of(StatusView::Group(name.to_owned()), false, nodes)?;
    if !lines.is_empty() {
        nodes.print(&format!("\nSettings:\n{lines}"));
    }
    Ok(code)
}

pub fn set(options: &SetOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let change = options.change.begin(operator, nodes);
    let name = options.name.as_str();
    run_command(nodes, async {
        let settings = Assignments::of(&options.settings, &options.login)?;
        let known = warnings(&existing(nodes, name).await?);
        check_login(nodes, name, &settings.login()).await?;
        let busy_ms = busy_down_after_ms(nodes, name).await;
        change.send(&Vec::from_iter(["SENTINEL", "SET", name].into_iter().chain(settings.words()))).await?;
        let problem = match settings.quorum() {
            Some(quorum) => quorum_problem(quorum, voters(nodes).await?),
            None => None,
        };
        let document = json!({ "group": name, "settings": settings.to_json(), "problem": problem });
        change.report(document, ["Set", "set"], &format!("{} for {name}", settings.to_text()));
        if let Some(problem) = problem {
            change.tell(&problem);
            return Ok(EXIT_PENDING);
        }
        // The change is made, so a failure to read the group again is not the command's failure.
        let current = existing(nodes, name).await.map(|entry| warnings(&entry));
        for warning in current.iter().flatten().filter(|warning| !known.contains(warning)) {
            change.tell(&format!("Warning: {warning}"));
        }
        if let Some(ms) = busy_ms
            && !settings.has(BUSY_DOWN_AFTER.name)
            && busy_down_after_ms(nodes, name).await.is_none()
        {
            nodes.print_error(&format!(
                "A primary that is only busy is now replaced after down-after too. To keep giving it {}: cfgserver group set {} {}={ms}",
                format_duration(ms),
                shell::operand(name),
                BUSY_DOWN_AFTER.name
            ));
        }
        Ok(EXIT_OK)
    })
}

pub fn pause(options: &PauseOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let change = options.change.begin(operator, nodes);
    let name = options.name.as_str();
    run_command(nodes, async {
        existing(nodes, name).await?;
        let end = match options.for_ms {
            Some(ms) => {
                change
                    .send(&["SENTINEL", "SET", name, "failover", "until", &format!("+{}s", ms.div_ceil(1_000))])
                    .await?;
                format!(" for {}", format_duration(ms))
            }
            None => {
                change.send(&["SENTINEL", "SET", name, "failover", "off"]).await?;
                " until you resume it".to_owned()
            }
        };
        let document = json!({ "group": name, "failover": "off", "for-ms": options.for_ms });
        Ok(change.report(document, ["Disabled", "disable"], &format!("automatic failover of {name}{end}")))
    })
}

pub fn resume(options: &ResumeOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let change = options.change.begin(operator, nodes);
    let name = options.name.as_str();
    run_command(nodes, async {
        existing(nodes, name).await?;
        change.send(&["SENTINEL", "SET", name, "failover", "on"]).await?;
        let document = json!({ "group": name, "failover": "on" });
        Ok(change.report(document, ["Enabled", "enable"], &format!("automatic failover of {name}")))
    })
}
