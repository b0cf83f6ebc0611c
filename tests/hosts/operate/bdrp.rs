//! A subscribing proxy on a host of its own: [`stand_in`] under an agent of kind `bdrp`, in front of the pool that is split.

pub(crate) mod stand_in;

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use cfgserver_test_support::Service;

use super::design::SPLIT_POOL;
use super::fleet::Fleet;
use super::proxies::{self, Door};
use crate::enclosure::{BINARY, FOLDER};
use crate::network::Host;

/// Its number among the proxies.
pub(crate) const NUMBER: u8 = 3;
const PORT: u16 = 22_121;

pub(crate) struct SubscribingProxy {
    pub(crate) host: Host,
    _agent: Service,
}

impl SubscribingProxy {
    /// Starts the agent. The proxy knows only the first node.
    pub(crate) fn start(fleet: &Fleet) -> Self {
        let host = Host::new("bdrp", proxies::ip(NUMBER));
        let folder = PathBuf::from(format!("{FOLDER}/{}", host.name));
        fs::create_dir_all(&folder).unwrap();
        let template = format!("{SPLIT_POOL}:\n  listen: {}:{PORT}\n  redis: true\n", host.ip);
        fs::write(folder.join("template.yml"), template).unwrap();
        let (program, node) = (std::env::current_exe().unwrap(), fleet.nodes[0].address());
        let config = format!(
            "{}[proxy]\nkind = \"bdrp\"\ntemplate = \"template.yml\"\noutput = \"bdrp.yml\"\n\
             run = [{program:?}, \"{}\", \"{{file}}\", \"{node}\"]\n",
            proxies::agent_login(fleet, &folder),
            stand_in::WORD,
        );
        fs::write(folder.join("agent.toml"), config).unwrap();
        let (mut agent, mut command) = (Service::default(), host.command(BINARY));
        command.args(["agent", "--config"]).arg(folder.join("agent.toml"));
        agent.start(&mut command, &folder.join("log"));
        Self { host, _agent: agent }
    }

    pub(crate) fn door(&self) -> Door {
        Door::new(&self.host, SPLIT_POOL, SocketAddr::from((self.host.ip, PORT)), None)
    }
}
