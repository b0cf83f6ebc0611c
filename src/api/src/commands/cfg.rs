//! CFG NODE, CFG NODES and CFG LEADER: cluster membership and leadership transfer.

use bytes::Bytes;
use cfgserver_model::resp::Reply;
use cfgserver_model::{Node, NodeId, NodeRole};
use cfgserver_protocol::{AdminRequest, Write};
use cfgserver_state::sentinel::{errors, node_role_name};

use crate::commands::client::parse_unsigned;
use crate::commands::info::role_name as raft_role_name;
use crate::commands::sentinel_write::write;
use crate::commands::{Effect, Session};
use crate::view::View;

pub(super) fn node(_: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let request = match (args[2].to_ascii_lowercase().as_slice(), &args[3..]) {
        (b"add", [id, address]) => AdminRequest::AddNode { id: parse_id(id)?, address: parse_address(address)? },
        (b"move", [id, address]) => AdminRequest::MoveNode { id: parse_id(id)?, address: parse_address(address)? },
        (b"remove", [id]) => AdminRequest::RemoveNode { id: parse_id(id)? },
        _ => return Err(errors::subcommand_syntax("CFG", &args[2])),
    };
    Ok(write(Write::Admin(request)))
}

pub(super) fn leader(_: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let to = match (args[2].to_ascii_lowercase().as_slice(), &args[3..]) {
        (b"transfer", []) => None,
        (b"transfer", [id]) => Some(parse_id(id)?),
        _ => return Err(errors::subcommand_syntax("CFG", &args[2])),
    };
    Ok(write(Write::Admin(AdminRequest::TransferLeader { to })))
}

fn parse_address(address: &[u8]) -> Result<String, Reply> {
    let wrong = || Reply::error(errors::INVALID_NODE_ADDRESS);
    let address = std::str::from_utf8(address).map_err(|_| wrong())?;
    let (host, port) = address.rsplit_once(':').ok_or_else(wrong)?;
    let port_is_good = port.parse::<u16>().is_ok_and(|port| port != 0);
    let host_is_good = !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',');
    if !port_is_good || !host_is_good {
        return Err(wrong());
    }
    Ok(address.to_owned())
}

fn parse_id(id: &[u8]) -> Result<NodeId, Reply> {
    let id = parse_unsigned(id).filter(|id| *id > 0);
    id.ok_or(Reply::error(errors::INVALID_NODE_ID))
}

/// Handles CFG NODES: one map per node. A node that has not joined a cluster yet lists only itself.
pub(super) fn nodes(_: &mut Session, view: &View<'_>, _: &[Bytes]) -> Result<Effect, Reply> {
    let nodes = view.state.nodes();
    if nodes.is_empty() {
        let me = Node { address: view.node.listen.clone(), my_id: view.node.my_id.clone(), ..Node::default() };
        return Ok(Effect::Reply(Reply::Array(vec![node_entry(view, view.node.id, &me)])));
    }
    let entries = nodes.iter().map(|(id, node)| node_entry(view, *id, node));
    Ok(Effect::Reply(Reply::Array(entries.collect())))
}

fn node_entry(view: &View<'_>, id: NodeId, node: &Node) -> Reply {
    let me = id == view.node.id;
    let peer = view.peer(id);
    let unknown = || "-1".to_owned();
    let leads = view.node.leader == Some(id);
    let last_applied = if me {
        view.node.last_applied.to_string()
    } else {
        let matched = peer.and_then(|peer| peer.matched);
        matched.map_or_else(unknown, |matched| matched.to_string())
    };
    let contact_ms = if me {
        "0".to_owned()
    } else {
        let contact_ms = peer.and_then(|peer| peer.contact_ms);
        contact_ms.map_or_else(unknown, |ms| ms.to_string())
    };
    let raft_role = match (me, leads, node.role) {
        (true, _, _) => raft_role_name(view.node.role),
        (false, true, _) => "leader",
        (false, false, NodeRole::Voter) => "follower",
        (false, false, NodeRole::Learner) => "learner",
    };
    let down = view.peer_is_down(id);
    let release = view.node.release_of(id).map(|release| release.to_string());
    let fields = [
        ("id", id.to_string()),
        ("address", node.address.clone()),
        ("role", node_role_name(node.role).to_owned()),
        ("leader", u8::from(leads).to_string()),
        ("raft-role", raft_role.to_owned()),
        ("last-applied", last_applied),
        ("contact-ms", contact_ms),
        ("down", u8::from(down).to_string()),
        ("me", u8::from(me).to_string()),
        ("my-id", node.my_id.to_string()),
        ("incarnation", node.incarnation.clone()),
        ("version", release.unwrap_or_default()),
    ];
    Reply::map_of_texts(fields)
}
