//! The manual's proofs that a process is not the member at its address, judged by the world. Shared by the rules that demand that an
//! unrelated server is left alone, and that a member is repaired.

use cfgserver_model::{Address, Group};

use super::Scene;
use crate::redis::{Files, Index, Replica, Server};

/// Whether an instance shows the replication id of another group's primary. The two halves of a split have the same home.
pub(super) fn has_data_of_another_group(scene: &dyn Scene, group: &Group, who: Index) -> bool {
    let (state, server) = (scene.state(), &scene.fleet().servers[who]);
    let others = state.groups().filter(|other| other.id != group.id);
    let mut primaries = others.filter_map(|other| scene.server_at(other.primary));
    primaries.any(|primary| {
        let has_its_stream = [Some(server.lineage), server.second_lineage].contains(&Some(primary.lineage));
        has_its_stream && primary.is_primary() && primary.address != server.address
    })
}

/// Whether an instance replicates from a server outside the group, or is a master that feeds one.
pub(super) fn is_linked_to_outsider(scene: &dyn Scene, group: &Group, who: Index) -> bool {
    let servers = &scene.fleet().servers;
    let is_outsider = |server: &Server| server.keeps.is_none() && !group.members.contains_key(&server.address);
    let source = |server: &Server| match server.replica {
        Replica::Up { from, .. } | Replica::Transfer { from } | Replica::Loading { from, .. } => Some(from),
        Replica::Down => None,
    };
    let feeds_outsider = || servers.iter().any(|other| source(other) == Some(who) && is_outsider(other));
    source(&servers[who]).is_some_and(|from| is_outsider(&servers[from]))
        || servers[who].is_primary() && feeds_outsider()
}

/// Whether an instance shows a configuration file and a folder that members did not begin with.
pub(super) fn shows_other_files(server: &Server) -> bool {
    let packaged = Files::packaged();
    !server.no_config_command && server.config_file() != packaged.config_file && server.files.dir != packaged.dir
}

/// Whether `status` asks an operator to look at a member. This is a condition of an exemption, never its cause.
pub(crate) fn is_reported(scene: &dyn Scene, address: Address) -> bool {
    let address = address.to_string();
    scene.findings().iter().any(|finding| {
        ["quarantined", "promoted-elsewhere", "only-keys"].contains(&finding.kind.as_str())
            && finding.names.contains(&address)
    })
}
