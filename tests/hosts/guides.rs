//! The guides for those who come from another system, typed as they stand.
//!
//! `machine` has hosts with the addresses that the pages name, and folders and services of their own. `page` hands out the
//! commands of a page in their order, and fails when one is left. What the pages say in words, the tests do.

mod machine;
mod page;
mod sentinel;
mod twemproxy;

use std::process::ExitCode;
use std::time::Duration;

use machine::Machine;
use page::Page;

use crate::{enclosure, network};

/// The first word of the command line that means all this.
pub(crate) const WORD: &str = "--guide";
/// Long enough for whatever a page promises, on a slow machine.
const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) const ALL: [(&str, fn()); 2] = [("sentinel", sentinel::follow), ("twemproxy", twemproxy::follow)];

/// Runs `--guide NAME` in an enclosure of its own.
pub(crate) fn main(words: &[String]) -> ExitCode {
    if !enclosure::is_inside() {
        return enclosure::enter(words, &[]).unwrap_or_else(|why| crate::failure(&why));
    }
    enclosure::furnish();
    network::open();
    machine::furnish();
    let (name, follow) = ALL
        .iter()
        .find(|(name, _)| words.get(1).is_some_and(|word| word == name))
        .unwrap();
    follow();
    println!("Moving from {name}: typed as it stands, it ends well");
    ExitCode::SUCCESS
}

/// Three hosts with the nodes of *Bootstrap a cluster*, on this port.
fn start_nodes(machines: &[Machine; 3], port: u16) {
    let mut page = Page::open("operations/membership.md");
    let secret = page.skip_to("(umask 077 && head -c 32 /dev/urandom | base64 > cluster.secret)");
    let serve = page
        .skip_to("cfgserver serve --node-id 1 --listen 10.0.0.1:26379")
        .replace("26379", &port.to_string());
    machines[0].types(&secret);
    let secret = machines[0].types("cat cluster.secret").trim().to_owned();
    for (id, machine) in (1..).zip(machines) {
        machine.types(&format!("(umask 077; printf {secret} > /etc/cfgserver/cluster.secret)"));
        let own = serve.replace(
            "--node-id 1 --listen 10.0.0.1",
            &format!("--node-id {id} --listen 10.0.0.{id}"),
        );
        machine.starts("cfgserver", &own);
    }
    for (id, machine) in (1..).zip(machines) {
        machine.until(&format!("redis-cli -h 10.0.0.{id} -p {port} CFG NODES"), "leader");
    }
}
