//! The starts of a proxy, each with its file. A proxy that follows names is restarted only when its ring or a port changes.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// The `run` of the agent: appends the agent's process id and the proxy's file to `starts.log`, then becomes the proxy.
pub(crate) const COMMAND: [&str; 4] = [
    "sh",
    "-c",
    "{ echo start by $PPID; cat $0; } >>starts.log; exec nutcracker -c $0 -s 22222 -o nutcracker.log",
    "{file}",
];

/// How often a running agent has restarted its proxy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Restarts {
    pub(crate) for_rings: usize,
    /// With the same servers, ports and weights as before.
    pub(crate) needless: usize,
}

impl Restarts {
    pub(crate) fn read(folder: &Path) -> Self {
        let starts = read(folder);
        let starts = Vec::from_iter(starts.iter().map(|(agent, file)| (agent, ring(file))));
        let restarts = starts.windows(2).filter(|pair| pair[0].0 == pair[1].0);
        let (needless, for_rings): (Vec<_>, Vec<_>) = restarts.partition(|pair| pair[0].1 == pair[1].1);
        Self { for_rings: for_rings.len(), needless: needless.len() }
    }
}

/// The agent's process id and the file of each start.
pub(crate) fn read(folder: &Path) -> Vec<(String, String)> {
    let log = fs::read_to_string(folder.join("starts.log")).unwrap();
    let starts = log.split("start by ").filter_map(|start| start.split_once('\n'));
    starts.map(|(agent, file)| (agent.to_owned(), file.to_owned())).collect()
}

/// The names of a pool's servers in a file.
pub(crate) fn server_names(file: &str, pool: &str) -> BTreeSet<String> {
    let section = file.lines().skip_while(|line| line.trim_end() != format!("{pool}:")).skip(1);
    let section = Vec::from_iter(section.take_while(|line| line.starts_with(' '))).join("\n");
    let names = ring(&section).into_iter().filter_map(|server| server.split_once(' '));
    names.map(|(_, name)| name.to_owned()).collect()
}

/// `PORT:WEIGHT NAME` of each server in a file.
fn ring(file: &str) -> Vec<&str> {
    let servers = file.lines().filter_map(|line| line.trim_start().strip_prefix("- "));
    let servers = servers.filter_map(|server| server.split('#').next()?.split_once(':'));
    servers.map(|(_, rest)| rest.trim()).collect()
}
