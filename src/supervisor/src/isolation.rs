//! Decides whether the last primary still holds while no node answers. The nodes may be down, and then nothing must stop. Or this
//! instance is cut off from them, and they have promoted a replica. The instances show which it is.

use std::cell::RefCell;
use std::convert::Infallible;

use cfgserver_io::clock::Clock;
use cfgserver_io::watch;
use cfgserver_model::{Address, DurationMs, InstanceInfo, Instant, Role};

use crate::group::{Group, Member};
use crate::health::Health;
use crate::instance::{Instance, is_refusal};
use crate::monitor::POLL_MS;
use crate::{RunConfig, sleep_ms};

/// How long the nodes must have been away before the instances are queried.
const CHECK_AFTER_MS: DurationMs = 3 * POLL_MS;
/// How long the nodes must have been away before a silent instance counts. A host that dies with the leader and a replica must not stop
/// the group.
const SILENCE_MS: DurationMs = 10_000;

/// The last answer of the nodes.
#[derive(Clone)]
pub(crate) struct Contact {
    pub(crate) group: Group,
    pub(crate) at: Instant,
    /// Whether the nodes have since turned out to be down, rather than out of reach.
    pub(crate) are_nodes_down: bool,
}

enum Answer {
    Info(Box<InstanceInfo>),
    /// The process is gone.
    Refused,
    Silent,
}

#[derive(Debug, PartialEq, Eq)]
enum Evidence {
    /// The primary has all its replicas.
    Followed,
    /// A failover may have happened.
    Doubt(String),
    /// The primary was replaced, or is being replaced.
    Replaced(String),
}

/// Withdraws the primary's address and this instance's readiness while that primary may have been replaced.
pub(crate) async fn watch(
    config: &RunConfig,
    last: &RefCell<Option<Contact>>,
    primary: &watch::Sender<Option<Address>>,
    health: &Health,
    clock: Clock,
) -> Infallible {
    loop {
        sleep_ms(POLL_MS).await;
        let is_outdated = |contact: &&Contact| clock.now().since(contact.at) >= CHECK_AFTER_MS;
        let Some(Contact { group, at, .. }) = last.borrow().as_ref().filter(is_outdated).cloned() else {
            continue;
        };
        let away_ms = clock.now().since(at);
        let replicas = group.replicas.iter().filter(|replica| replica.is_up());
        let members = Vec::from_iter(std::iter::once(&group.primary).chain(replicas));
        let answers = futures_util::future::join_all(members.iter().map(|member| ask(config, member))).await;
        let evidence = judge(&Vec::from_iter(members.into_iter().zip(answers)));
        let mut last = last.borrow_mut();
        // The nodes may have answered meanwhile.
        let Some(contact) = last.as_mut().filter(|contact| contact.at == at) else {
            continue;
        };
        // Nodes that had lost the primary would have replaced it by now.
        contact.are_nodes_down |= evidence == Evidence::Followed && away_ms >= group.down_after_ms + SILENCE_MS;
        let reason = match evidence {
            Evidence::Replaced(why) => Some(why),
            Evidence::Doubt(why) if away_ms >= SILENCE_MS && !contact.are_nodes_down => Some(why),
            Evidence::Doubt(_) | Evidence::Followed => None,
        };
        let address = reason.is_none().then_some(group.primary.address);
        primary.send_if_modified(|known| std::mem::replace(known, address) != address);
        health.set_isolation(reason.map(|why| format!("no node answers, and {why}")));
    }
}

async fn ask(config: &RunConfig, member: &Member) -> Answer {
    match Instance::at(config, member.place()).info().await {
        Ok(info) => Answer::Info(Box::new(info)),
        Err(fault) if is_refusal(&fault) => Answer::Refused,
        Err(_) => Answer::Silent,
    }
}

/// `answers` are those of the primary, and then of the replicas that were up.
fn judge(answers: &[(&Member, Answer)]) -> Evidence {
    let [(primary, Answer::Info(its)), replicas @ ..] = answers else {
        return Evidence::Doubt("neither does the last primary".to_owned());
    };
    if its.role != Role::Primary || its.run_id.as_str() != primary.run_id {
        return Evidence::Replaced(format!("{} is no longer the primary", primary.address));
    }
    let stream = |info: &InstanceInfo| info.position().map(|position| position.replid);
    let has_left = |info: &InstanceInfo| {
        info.role == Role::Primary || info.has_stepped_down() || info.is_streaming() && stream(info) != stream(its)
    };
    let (mut silent, mut running) = (None, 0);
    for (replica, answer) in replicas {
        match answer {
            // Another process at the address, as after a restart without its configuration, was promoted by no node.
            Answer::Info(info) if info.run_id.as_str() != replica.run_id => continue,
            Answer::Info(info) if has_left(info) => {
                return Evidence::Replaced(format!(
                    "{} has left the primary at {}",
                    replica.address, primary.address
                ));
            }
            Answer::Refused => continue,
            Answer::Silent if replica.can_take_over() => silent = Some(replica.address),
            Answer::Info(_) | Answer::Silent => {}
        }
        running += 1;
    }
    match silent.filter(|_| its.acking_replicas.all < running) {
        Some(silent) => Evidence::Doubt(format!("{silent} is out of reach, so it may have replaced the primary")),
        None => Evidence::Followed,
    }
}

#[cfg(test)]
mod tests {
    use cfgserver_model::testing::{ADDRESSES, healthy_info};

    use super::*;

    fn judged(acking: u32, [first, second]: [Answer; 2]) -> &'static str {
        let [primary, one, other] = [0, 1, 2].map(|place| Member {
            address: ADDRESSES[place],
            host_name: String::new(),
            run_id: ["a", "b", "b"][place].to_owned(),
            is_down: false,
            is_connected: true,
            last_error: String::new(),
            unfit: String::new(),
            is_last_resort: false,
            follows_remotely: false,
        });
        let mut its = healthy_info("a", Role::Primary);
        its.acking_replicas.all = acking;
        match judge(&[(&primary, Answer::Info(its.into())), (&one, first), (&other, second)]) {
            Evidence::Followed => "followed",
            Evidence::Doubt(_) => "doubt",
            Evidence::Replaced(_) => "replaced",
        }
    }

    #[test]
    fn a_primary_holds_while_no_replica_can_have_replaced_it() {
        let info = |run_id, role| Answer::Info(healthy_info(run_id, role).into());
        let replica = || info("b", Role::Replica);
        assert_eq!(judged(2, [replica(), replica()]), "followed");
        assert_eq!(
            judged(2, [replica(), Answer::Silent]),
            "followed",
            "only this instance misses it"
        );
        assert_eq!(
            judged(1, [replica(), Answer::Refused]),
            "followed",
            "its process is gone"
        );
        assert_eq!(judged(1, [replica(), info("restarted", Role::Primary)]), "followed");
        assert_eq!(judged(1, [replica(), Answer::Silent]), "doubt");
        assert_eq!(judged(0, [Answer::Silent, Answer::Silent]), "doubt");
        assert_eq!(judged(1, [replica(), info("b", Role::Primary)]), "replaced");
    }
}
