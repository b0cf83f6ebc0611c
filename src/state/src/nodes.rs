//! Applies cluster-wide changes: bootstrap, node membership, feature level and announced addresses.

use std::collections::BTreeMap;
use std::sync::Arc;

use cfgserver_model::{ClusterId, EventKind, Group, InitialDefaults, InstanceRef, Node, NodeId};

use crate::apply::{ApplyContext, primary_of};
use crate::inherit::AffectedGroups;
use crate::{INITIAL_DEFAULTS_LEVEL, Rejection, SharedSetting};

pub(super) fn set(change: &mut ApplyContext<'_>, nodes: &BTreeMap<NodeId, Node>) {
    if change.state.nodes() == nodes {
        return;
    }
    let places = told(change);
    let before = std::mem::replace(&mut change.state.header_mut().nodes, nodes.clone());
    let gone = before.keys().filter(|id| !nodes.contains_key(id));
    let header = change.state.header_mut();
    header.removed.extend(gone);
    header.shared.outside.retain(|id, _| nodes.contains_key(id));
    header.shared.announced.retain(|id, _| nodes.contains_key(id));
    change.mark_changed();
    let new = nodes.iter().filter(|(id, _)| !before.contains_key(id));
    let groups: Vec<_> = change.state.groups().cloned().collect();
    for (_, node) in new {
        for group in &groups {
            change.emit(group.id, EventKind::NodeAdded(node_of(group, node)));
        }
    }
    tell_moved(change, &places);
}

fn node_of(group: &Group, node: &Node) -> InstanceRef {
    InstanceRef::Node {
        group: group.name.clone(),
        my_id: node.my_id.clone(),
        host: node.host().into(),
        port: node.port().into(),
        primary: group.primary,
    }
}

/// Returns the announced address of each node.
fn told(change: &ApplyContext<'_>) -> BTreeMap<NodeId, (String, String)> {
    let header = change.state.header();
    let places = header.nodes.iter();
    places.map(|(id, node)| (*id, header.shared.announced_address(*id, node))).collect()
}

/// Publishes the new address of each node whose announced address changed.
fn tell_moved(change: &mut ApplyContext<'_>, before: &BTreeMap<NodeId, (String, String)>) {
    let groups: Vec<_> = change.state.groups().cloned().collect();
    for (id, (host, port)) in told(change) {
        let was_elsewhere = before.get(&id).is_some_and(|place| *place != (host.clone(), port.clone()));
        let Some(node) = change.state.nodes().get(&id).filter(|_| was_elsewhere) else {
            continue;
        };
        let my_id = node.my_id.clone();
        for group in &groups {
            let kind = EventKind::NodeMoved {
                primary: primary_of(group),
                my_id: my_id.clone(),
                host: Arc::from(host.as_str()),
                port: Arc::from(port.as_str()),
            };
            change.emit(group.id, kind);
        }
    }
}

/// Applies cluster-wide settings atomically. Rejects announce settings for unknown nodes.
pub(super) fn set_shared(change: &mut ApplyContext<'_>, settings: &[SharedSetting]) -> Result<(), Rejection> {
    let mut shared = change.state.header().shared.clone();
    for setting in settings {
        match setting {
            SharedSetting::AnnounceHost { node, .. }
            | SharedSetting::AnnouncePort { node, .. }
            | SharedSetting::OutsideAddress { node, .. }
                if !change.state.nodes().contains_key(node) =>
            {
                return Err(Rejection::Invalid);
            }
            _ => shared.put(setting),
        }
    }
    if change.state.header().shared != shared {
        let places = told(change);
        change.state.header_mut().shared = shared;
        change.mark_changed();
        tell_moved(change, &places);
    }
    Ok(())
}

/// Raises the feature level. Does not create a revision, because no node shows the level.
pub(super) fn raise_level(change: &mut ApplyContext<'_>, level: u32) {
    let header = change.state.header_mut();
    header.level = header.level.max(level);
}

pub(super) fn bootstrap(change: &mut ApplyContext<'_>, cluster: &ClusterId, level: u32, defaults: &InitialDefaults) {
    if change.state.header().cluster.is_none() {
        let header = change.state.header_mut();
        header.cluster = Some(cluster.clone());
        // Never lower the level: a client's command may have raised it before the bootstrap entry.
        header.level = header.level.max(1);
        header.founded = level;
        if !defaults.is_empty() {
            header.initial_defaults = defaults.clone();
            // Raise the level in this entry: the very next group must inherit, and no node that ignores the defaults may join.
            header.level = header.level.max(INITIAL_DEFAULTS_LEVEL).max(defaults.required_level());
            change.heirs = AffectedGroups::All;
        }
        change.mark_changed();
        // Give every pool a new version, because its topology document contains the cluster id.
        let pools: Vec<_> = change.state.pools().cloned().collect();
        for pool in pools {
            change.replace_pool(pool.with_version(change.revision));
        }
    }
}
