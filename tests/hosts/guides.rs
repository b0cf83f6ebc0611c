//! The guides of the first day, typed as they stand.
//!
//! `machine` has hosts with the addresses that the pages name, and folders and services of their own. `page` hands out the
//! commands of a page in their order, and fails when one is left. What the pages say in words, the tests do. Pages that depend on
//! systemd are followed by `scripts/lib/machines`.

mod backup;
mod cut_off_node;
mod cut_off_primary;
mod daily_tasks;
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

pub(crate) const ALL: [(&str, fn()); 10] = [
    ("backup", backup::follow),
    ("backup-under-run", backup::follow_under_run),
    ("cut-off-primary", cut_off_primary::accidents),
    ("cut-off-primary-under-run", cut_off_primary::under_run),
    ("last-host", cut_off_primary::look_alikes),
    ("cut-off-node", cut_off_node::follow),
    ("daily-tasks", daily_tasks::follow),
    ("sentinel", sentinel::follow),
    ("sentinel-by-moves", sentinel::follow_by_moves),
    ("twemproxy", twemproxy::follow),
];

/// Runs `--guide NAME` in an enclosure of its own.
pub(crate) fn main(words: &[String]) -> ExitCode {
    if !enclosure::is_inside() {
        return enclosure::enter(words, &[]).unwrap_or_else(|why| crate::failure(&why));
    }
    enclosure::furnish();
    network::open();
    machine::furnish();
    let (name, follow) = ALL.iter().find(|(name, _)| words.get(1).is_some_and(|word| word == name)).unwrap();
    follow();
    println!("{name}: typed as it stands, it ends well");
    ExitCode::SUCCESS
}

/// Starts three nodes on this port, with the first commands of the production checklist. Returns the rest of that page.
fn start_nodes(machines: &[Machine; 3], port: u16) -> Page {
    start_nodes_by(machines, |init| match port {
        26_379 => init,
        _ => format!("{}:{port}", init.trim_end().replace(',', &format!(":{port},"))),
    })
}

/// Like [`start_nodes`], with the command that `adapt` makes of the checklist's `cfgserver init`.
fn start_nodes_by(machines: &[Machine; 3], adapt: impl FnOnce(String) -> String) -> Page {
    let mut page = Page::open("start/production-checklist.md");
    let init = page.take("cfgserver init --peers 10.0.0.1,10.0.0.2,10.0.0.3");
    let said = machines[0].types(&adapt(init));
    let steps = [page.take("install "), page.take("systemctl enable --now")];
    assert!(steps.iter().all(|step| said.contains(step)), "{said}");
    for machine in machines {
        for name in ["node.toml", "cluster.secret"] {
            machine.write(name, &machines[0].types(&format!("cat cfgserver-cluster/{name}")));
        }
        // The namespace has no group but root's.
        steps.iter().for_each(|step| _ = machine.types(&step.replace("-g cfgserver", "-g root")));
    }
    for machine in machines {
        machine.until("cfgserver node list", "leader");
    }
    page
}
