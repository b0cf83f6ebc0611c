//! `cfgserver node`.

use cfgserver_state::sentinel::errors::is_node_id_taken;
use std::collections::BTreeSet;
use std::net::ToSocketAddrs as _;
use std::time::Duration;

use cfgserver_client::ask::{EXIT_FAILED, EXIT_OK, EXIT_PENDING, strip_error_code};
use cfgserver_client::login::ClusterClient;
use cfgserver_client::operator::Operator;
use cfgserver_client::replies::{self, Fields};
use cfgserver_client::terminal::say_document;
use cfgserver_io::clock::Clock;
use cfgserver_model::text::{format_duration, shell};
use cfgserver_model::{DurationMs, HostPort, NodeId};
use cfgserver_state::proxies::{NodeAbsence, Subscriber};
use clap::Args;
use serde::Serialize;
use serde_json::json;

use super::{Change, ChangeOptions, Confirmation, ListOptions, query_member, refused};
use crate::changes::{parse_duration_arg, run_command};
use crate::fleet_file::PlanDetail;
use crate::status::ColumnAlign::{Left, Right};
use crate::status::{Column, table};

pub const HELP: &str = "\
Examples:
  cfgserver node list
  cfgserver node replace 2                   # node 2 has lost its data
  cfgserver node replace 2 --with 10.0.0.4   # on another host
  cfgserver node add 10.0.0.5
  cfgserver node transfer                    # make another node the leader

Exit codes: 0 done, 2 a node is down or has not joined yet, 1 refused or failed, 64 invalid command line.";

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A request that fails later than this has timed out while the new node was catching up. An earlier failure is final.
const CATCHING_UP_MS: DurationMs = 10_000;

/// The address of a new node as it was typed, with or without a port.
#[derive(Clone, Debug)]
struct NewAddress(String);

impl NewAddress {
    fn parse(text: &str) -> Result<Self, String> {
        HostPort::parse_node(text).map_err(|fault| fault.to_string())?;
        Ok(Self(text.to_owned()))
    }

    /// Completes the address with the port that all members have: the new node gets a copy of their configuration.
    fn among(&self, members: &[Member]) -> anyhow::Result<HostPort> {
        let addresses = members.iter().filter_map(|member| HostPort::parse_node(&member.address).ok());
        let ports: BTreeSet<u16> = addresses.map(|address| address.port).collect();
        let port = match ports.first() {
            Some(port) if ports.len() == 1 => *port,
            _ => HostPort::DEFAULT_NODE_PORT,
        };
        Ok(HostPort::parse_with_default_port(&self.0, port)?)
    }
}

#[derive(Debug, Args)]
pub struct AddOptions {
    /// Address at which the other nodes reach the new one; the default port is the one that they all have, or else 26379
    #[arg(value_name = "HOST[:PORT]", value_parser = NewAddress::parse)]
    address: NewAddress,
    #[command(flatten)]
    joining: JoinOptions,
    #[command(flatten)]
    change: ChangeOptions,
}

#[derive(Debug, Args)]
struct JoinOptions {
    /// Id of the new node [default: an unused one]
    #[arg(long = "id", id = "new_id", value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    new_id: Option<NodeId>,
    /// How long to wait for the new node
    #[arg(long = "timeout", value_name = "TIME", default_value = "15m", value_parser = parse_duration_arg)]
    timeout_ms: DurationMs,
}

#[derive(Debug, Args)]
pub struct RemoveOptions {
    /// The node's id or address
    #[arg(id = "member", value_name = "NODE")]
    member: String,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    change: ChangeOptions,
}

#[derive(Debug, Args)]
pub struct ReplaceOptions {
    /// The old node's id or address
    #[arg(value_name = "NODE")]
    member: String,
    /// Address of the new node [default: that of the old one]
    #[arg(long, value_name = "HOST[:PORT]", value_parser = NewAddress::parse)]
    with: Option<NewAddress>,
    #[command(flatten)]
    joining: JoinOptions,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    change: ChangeOptions,
}

#[derive(Debug, Args)]
pub struct MoveOptions {
    /// The node's id or former address
    #[arg(value_name = "NODE")]
    member: String,
    /// The address at which it is running now
    #[arg(value_name = "HOST[:PORT]", value_parser = HostPort::parse_node)]
    address: HostPort,
    #[command(flatten)]
    change: ChangeOptions,
}

#[derive(Debug, Args)]
pub struct TransferOptions {
    /// The next leader's id or address [default: the most up-to-date node]
    #[arg(value_name = "NODE")]
    member: Option<String>,
    #[command(flatten)]
    change: ChangeOptions,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Member {
    id: NodeId,
    pub(crate) address: String,
    /// `leader`, `follower` or `learner`.
    pub(super) role: &'static str,
    down: bool,
    version: String,
    /// Whether this node has answered the request.
    #[serde(skip)]
    is_asked: bool,
}

impl Member {
    /// Whether this node is at `place`, also by another name.
    fn is_at(&self, place: &HostPort) -> bool {
        let resolved = |address: &str| BTreeSet::from_iter(address.to_socket_addrs().into_iter().flatten());
        self.address == place.to_string() || !resolved(&self.address).is_disjoint(&resolved(&place.to_string()))
    }
}

pub(crate) async fn members(nodes: &ClusterClient) -> anyhow::Result<Vec<Member>> {
    let reply = query_member(nodes, &["CFG", "NODES"]).await?;
    let member = |entry| {
        let fields = Fields::parse(entry)?;
        let (text, is) = (|name| fields.get(name).unwrap_or_default(), |name| fields.number(name) == Some(1));
        anyhow::Ok(Member {
            id: fields.number("id").unwrap_or_default(),
            address: text("address").to_owned(),
            role: match text("role") {
                _ if is("leader") => "leader",
                "learner" => "learner",
                _ => "follower",
            },
            down: is("down"),
            version: text("version").to_owned(),
            is_asked: is("me"),
        })
    };
    replies::list(&reply, "the nodes are not a list")?.iter().map(member).collect()
}

/// Finds a member by its id, its address or its host. `hint` ends the error if there is none.
fn named<'a>(members: &'a [Member], word: &str, hint: &str) -> anyhow::Result<&'a Member> {
    let is_it = |member: &&Member| {
        let host = HostPort::parse_node(&member.address).map(|place| place.host);
        word.parse() == Ok(member.id) || member.address == word || host.is_ok_and(|host| host == word)
    };
    match Vec::from_iter(members.iter().filter(is_it))[..] {
        [member] => Ok(member),
        [] => Err(refused(format!("there is no node {word}. To list the nodes: cfgserver node list{hint}"))),
        _ => Err(refused(format!("several nodes run on {word}: give an id"))),
    }
}

/// Returns a client that avoids a node that is leaving, because that would exit before it replies.
fn without(nodes: &ClusterClient, members: &[Member], leaving: &Member) -> anyhow::Result<ClusterClient> {
    let mut others = nodes.clone();
    if members.len() == 1 {
        return Err(refused("this is the only node. Add another first, or restore a backup"));
    }
    let voters = Vec::from_iter(members.iter().filter(|member| member.id != leaving.id && member.role != "learner"));
    if 2 * voters.iter().filter(|member| !member.down).count() <= voters.len() {
        return Err(refused(format!(
            "without node {}, no majority would be up. Start the other nodes first; if they are lost, see cfgserver recover --help",
            leaving.id
        )));
    }
    if leaving.is_asked {
        if nodes.login.password.is_none() && !HostPort::parse_node(&leaving.address)?.is_loopback() {
            return Err(refused(format!("run this on another node than {}, which is leaving", leaving.id)));
        }
        let rest = members.iter().filter(|member| member.id != leaving.id);
        others.addresses = rest.map(|member| HostPort::parse_node(&member.address)).collect::<Result<_, _>>()?;
    }
    Ok(others)
}

/// Names the proxies that are subscribed to a node that is leaving, and what they need. Returns them for the JSON document.
async fn warn_of_subscribers(nodes: &ClusterClient, node: NodeId) -> BTreeSet<Subscriber> {
    let words = ["CFG", "PROXY", "SUBSCRIBERS", &node.to_string()];
    // This is only a warning, so a node that cannot tell does not stop the removal.
    let Ok(Ok(subscribers)) = nodes.query_document(&words).await else {
        return BTreeSet::new();
    };
    for warning in Subscriber::describe_all(&subscribers, node, NodeAbsence::Removal) {
        nodes.print_error(&format!("Warning: {warning}"));
    }
    subscribers
}

pub fn list(options: &ListOptions, nodes: &ClusterClient) -> anyhow::Result<u8> {
    run_command(nodes, async {
        let members = members(nodes).await?;
        let columns: [Column<'_, Member>; 5] = [
            ("ID", Right, &|node| node.id.to_string()),
            ("ADDRESS", Left, &|node| node.address.clone()),
            ("ROLE", Left, &|node| node.role.to_owned()),
            ("STATE", Left, &|node| if node.down { "down" } else { "up" }.to_owned()),
            ("VERSION", Left, &|node| node.version.clone()),
        ];
        say_document(options.json, &members, || table(&columns, &members, PlanDetail::Full, 0, "", 0))?;
        let is_well = members.iter().all(|node| !node.down) && members.iter().any(|node| node.role == "leader");
        Ok(if is_well { EXIT_OK } else { EXIT_PENDING })
    })
}

pub fn add(options: &AddOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let change = options.change.begin(operator, nodes);
    run_command(nodes, async {
        let members = members(nodes).await?;
        let address = options.address.among(&members)?;
        let known = members.iter().find(|member| member.is_at(&address));
        if let Some(Member { id, .. }) = known.filter(|known| known.role != "learner") {
            return Err(refused(format!(
                "{address} is node {id}. If it has lost its data: cfgserver node replace {id}"
            )));
        }
        let id = options.joining.new_id.or(known.map(|learner| learner.id));
        let newcomer =
            Newcomer { id, address: &address, origin: if known.is_some() { Origin::Learner } else { Origin::NewHost } };
        let joined = join(change, &members, newcomer, options.joining.timeout_ms).await?;
        Ok(joined.report(change, json!({}), ["Added", "add"], ""))
    })
}

pub fn remove(options: &RemoveOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    run_command(nodes, async {
        let members = members(nodes).await?;
        let old @ Member { id, address, .. } = named(&members, &options.member, "")?;
        let others = without(nodes, &members, old)?;
        let change = options.change.begin(operator, &others);
        let subscribers = warn_of_subscribers(&others, *id).await;
        if !change.confirm(&options.confirmation, "node remove", &format!("Remove node {id} at {address} for good?"))? {
            return Ok(EXIT_FAILED);
        }
        change.send(&["CFG", "NODE", "REMOVE", &id.to_string()]).await?;
        Ok(change.report(
            json!({ "id": id, "address": address, "subscribers": subscribers }),
            ["Removed", "remove"],
            &format!("node {id} at {address}"),
        ))
    })
}

pub fn replace(options: &ReplaceOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    run_command(nodes, async {
        let members = members(nodes).await?;
        let old = named(&members, &options.member, "\nTo finish an interrupted replacement: cfgserver node add HOST")?;
        let (others, old_id) = (without(nodes, &members, old)?, old.id.to_string());
        let change = options.change.begin(operator, &others);
        let address = match &options.with {
            Some(with) => with.among(&members)?,
            None => HostPort::parse_node(&old.address)?,
        };
        let is_taken = |member: &&Member| {
            member.id != old.id && member.is_at(&address) || Some(member.id) == options.joining.new_id
        };
        if let Some(other) = members.iter().find(is_taken) {
            return Err(refused(format!(
                "the new node needs another id and address than node {} at {}",
                other.id, other.address
            )));
        }
        let subscribers = warn_of_subscribers(&others, old.id).await;
        let state = if old.down { "down" } else { "running" };
        let question = format!("Node {old_id} is {state}. Retire it for good, and replace it?");
        if !change.confirm(&options.confirmation, "node replace", &question)? {
            return Ok(EXIT_FAILED);
        }
        let newcomer = Newcomer {
            id: options.joining.new_id,
            address: &address,
            origin: if old.is_at(&address) { Origin::SameHost } else { Origin::NewHost },
        };
        // A running node keeps its vote until its successor has one. A dead one would only raise the majority.
        let leaves_first = old.down || newcomer.origin == Origin::SameHost;
        let (removal, has_left) = (["CFG", "NODE", "REMOVE", &old_id], leaves_first && !change.is_dry_run());
        if has_left {
            change.send(&removal).await?;
            change.tell(&format!(
                "Removed node {old_id}. If this command is interrupted, go on with: cfgserver node add {}",
                shell::word(&address)
            ));
        }
        let joined = match join(change, &members, newcomer, options.joining.timeout_ms).await {
            Err(error) if has_left => {
                anyhow::bail!(
                    "{}. To go on: cfgserver node add {}",
                    strip_error_code(&error.to_string()),
                    shell::word(&address)
                )
            }
            joined => joined?,
        };
        if !leaves_first && joined.has_joined {
            change.send(&removal).await?;
        }
        let document = json!({ "replaced": old.id, "subscribers": subscribers });
        let code = joined.report(change, document, ["Replaced", "replace"], &format!("node {old_id} with "));
        if !leaves_first && !joined.has_joined {
            change.tell(&format!("Then: cfgserver node remove {old_id}"));
        }
        Ok(code)
    })
}

/// A node that is to join.
#[derive(Clone, Copy)]
struct Newcomer<'a> {
    /// `None` stands for an unused one.
    id: Option<NodeId>,
    address: &'a HostPort,
    origin: Origin,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    NewHost,
    /// The host of a node that was just removed, and may still be running.
    SameHost,
    /// An earlier command has added it, but it does not vote yet. It must keep its data.
    Learner,
}

fn next_id(members: &[Member]) -> NodeId {
    members.iter().map(|member| member.id).max().unwrap_or(0) + 1
}

struct Joined {
    id: NodeId,
    address: String,
    has_joined: bool,
}

impl Joined {
    fn report(&self, change: Change<'_>, mut document: serde_json::Value, verbs: [&str; 2], before: &str) -> u8 {
        let Self { id, address, has_joined } = self;
        (document["id"], document["address"], document["pending"]) = (json!(id), json!(address), json!(!has_joined));
        if *has_joined {
            return change.report(document, verbs, &format!("{before}node {id} at {address}"));
        }
        change.report(document, ["Stopped waiting for", ""], &format!("node {id} at {address}"));
        change.tell(&format!("Once it runs: cfgserver node add --id {id} {}", shell::word(address)));
        EXIT_PENDING
    }
}

/// Adds a node as soon as it runs. The attempts also show whether an id is free: only the leader knows the retired ones.
async fn join(
    change: Change<'_>,
    members: &[Member],
    new: Newcomer<'_>,
    timeout_ms: DurationMs,
) -> anyhow::Result<Joined> {
    let (clock, mut id, place) = (Clock::start(), new.id.unwrap_or_else(|| next_id(members)), new.address.to_string());
    let (began, mut last_reason, mut is_instructed) = (clock.now(), None, new.origin == Origin::Learner);
    // The new node may answer at an old one's address before it can forward a request.
    let mut others = change.nodes.clone();
    others.addresses.sort_by_key(|other| other == new.address);
    let has_joined = loop {
        if change.is_dry_run() {
            break true;
        }
        let words = ["CFG", "NODE", "ADD", &id.to_string(), &place];
        let reason = match others.send_change(change.operator, &words).await {
            Ok(Ok(_)) => break true,
            Ok(Err(refusal)) if is_node_id_taken(&refusal) => {
                if new.id.is_some() || is_instructed {
                    return Err(refused(refusal));
                }
                id += 1;
                continue;
            }
            Ok(Err(refusal)) => strip_error_code(&refusal).to_owned(),
            Err(error) if last_reason.is_none() && clock.now().since(began) < CATCHING_UP_MS => return Err(error),
            Err(error) => format!("{error:#}"),
        };
        // The instructions move a data directory away, so give them only if the leader has found no other node there.
        if let Some(found) = reason.strip_prefix(&format!("node {id} at {place}: ")).filter(|_| !is_instructed) {
            if !found.starts_with("unreachable") && new.origin != Origin::SameHost {
                return Err(refused(format!(
                    "{reason}. For a node that is waiting to be added, pass its id with --id"
                )));
            }
            let seed = members.iter().find(|member| !member.down && member.address != place);
            change.tell(&start_instructions(id, new, seed.map_or("", |seed| &seed.address)));
            change.tell(&format!("Waiting up to {} for node {id}.", format_duration(timeout_ms)));
            is_instructed = true;
        }
        if last_reason.replace(reason.clone()).as_ref() != Some(&reason) {
            change.tell(&format!("  not yet: {reason}"));
        }
        if clock.now().since(began) >= timeout_ms {
            break false;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    };
    Ok(Joined { id, address: place, has_joined })
}

fn start_instructions(id: NodeId, Newcomer { address, origin, .. }: Newcomer<'_>, seed: &str) -> String {
    let data = "/var/lib/cfgserver";
    let files = if origin == Origin::NewHost {
        format!(
            "Copy /etc/cfgserver/node.toml and the secrets that it names from another node, with their owners. The new node must \
             listen on port {}.\n",
            address.port
        )
    } else {
        String::new()
    };
    format!(
        "{files}The node.toml of cfgserver init needs no change. In any other, delete node-id, and correct the addresses of other hosts in \
         listen and advertise.\nOn {}, with the Debian package, run as root:\n\n    \
         systemctl stop cfgserver\n    \
         install -d -m 700 {data} {data}.before-{id} && find {data} -mindepth 1 -maxdepth 1 -exec mv -t {data}.before-{id} {{}} +\n    \
         cfgserver node prepare --id {id} --data-dir {data}\n    \
         systemctl enable --now cfgserver\n\n\
         Without the package, start it with an empty data directory, and instead of --peers: --node-id {id} {} {}\n",
        address.host,
        shell::option("--join", seed),
        shell::option("--advertise", address),
    )
}

pub fn record_move(options: &MoveOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let (change, address) = (options.change.begin(operator, nodes), options.address.to_string());
    run_command(nodes, async {
        let id = named(&members(nodes).await?, &options.member, "")?.id;
        change.send(&["CFG", "NODE", "MOVE", &id.to_string(), &address]).await?;
        Ok(change.report(
            json!({ "id": id, "address": address }),
            ["Moved", "move"],
            &format!("node {id} to {address}"),
        ))
    })
}

pub fn transfer(options: &TransferOptions, operator: &Operator, nodes: &ClusterClient) -> anyhow::Result<u8> {
    let change = options.change.begin(operator, nodes);
    run_command(nodes, async {
        let before = members(nodes).await?;
        let mut to =
            options.member.as_ref().map(|word| named(&before, word, "").map(|member| member.id)).transpose()?;
        let id = to.map(|id| id.to_string());
        change.send(&Vec::from_iter(["CFG", "LEADER", "TRANSFER"].into_iter().chain(id.as_deref()))).await?;
        if to.is_none() && !change.is_dry_run() {
            let leader =
                |members: &[Member]| members.iter().find(|member| member.role == "leader").map(|leader| leader.id);
            to = leader(&members(nodes).await?).filter(|id| Some(*id) != leader(&before));
        }
        let whom = to.map_or_else(|| "another node".to_owned(), |id| format!("node {id}"));
        Ok(change.report(json!({ "leader": to }), ["Transferred", "transfer"], &format!("leadership to {whom}")))
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn completed(typed: &str, addresses: &[&str]) -> String {
        let member = |address: &&str| Member {
            id: 1,
            address: (*address).to_owned(),
            role: "follower",
            down: false,
            version: String::new(),
            is_asked: false,
        };
        let members: Vec<Member> = addresses.iter().map(member).collect();
        NewAddress::parse(typed).unwrap().among(&members).unwrap().to_string()
    }

    #[test]
    fn a_new_node_gets_the_port_that_all_members_have() {
        let shared = ["10.0.0.1:26380", "10.0.0.2:26380"];
        assert_eq!(completed("10.0.0.4", &shared), "10.0.0.4:26380");
        assert_eq!(completed("10.0.0.4:26379", &shared), "10.0.0.4:26379");
        assert_eq!(completed("10.0.0.4", &["10.0.0.1:7000", "10.0.0.2:7001"]), "10.0.0.4:26379");
    }
}
