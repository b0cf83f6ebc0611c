//! Decides whether the last primary still holds while no node answers. The nodes may be down, and then nothing must stop. Or this
//! instance is cut off from them, and they have promoted a replica. The instances show which it is.

use std::cell::RefCell;
use std::convert::Infallible;

use cfgserver_io::clock::Clock;
use cfgserver_io::watch;
use cfgserver_model::{Address, DurationMs, HostPort, InstanceInfo, Instant, Role};

use crate::group::{Group, Member};
use crate::health::Health;
use crate::instance::{Instance, is_refusal, listed_replicas};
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
    /// Whether all nodes have refused the last attempt to connect.
    pub(crate) do_nodes_refuse: bool,
    /// When the group was last whole although the nodes were down, rather than out of reach.
    outlived_nodes_at: Option<Instant>,
    /// The replicas that a firewall has since been seen to reject. They look like ended processes once the primary has dropped them.
    rejected: Vec<Address>,
}

impl Contact {
    pub(crate) fn new(group: Group, at: Instant) -> Self {
        Self { group, at, do_nodes_refuse: false, outlived_nodes_at: None, rejected: Vec::new() }
    }

    /// Returns why the last primary no longer holds. `is_alone` says that no other instance has answered.
    fn conclude(&mut self, evidence: Evidence, is_alone: bool, now: Instant) -> Option<String> {
        // A firewall that rejects a replica may reject the nodes too.
        let are_nodes_gone = self.do_nodes_refuse && self.rejected.is_empty();
        match evidence {
            Evidence::Replaced(why) => Some(why),
            Evidence::Followed => {
                // Nodes that had lost the primary would have replaced it by now.
                let has_outlived = now.since(self.at) >= self.group.down_after_ms + SILENCE_MS;
                if has_outlived || are_nodes_gone || self.outlived_nodes_at.is_some() {
                    self.outlived_nodes_at = Some(now);
                }
                None
            }
            // The nodes may return unseen by an instance that has since been cut off from everyone.
            Evidence::Doubt(_) if are_nodes_gone || self.outlived_nodes_at.is_some() && !is_alone => None,
            Evidence::Doubt(why) => (now.since(self.outlived_nodes_at.unwrap_or(self.at)) >= SILENCE_MS).then_some(why),
        }
    }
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
        let replicas = group.replicas.iter().filter(|replica| replica.is_up());
        let members = Vec::from_iter(std::iter::once(&group.primary).chain(replicas));
        let answers = futures_util::future::join_all(members.iter().map(|member| ask(config, member))).await;
        let mut answers = Vec::from_iter(members.into_iter().zip(answers));
        let mut last = last.borrow_mut();
        // The nodes may have answered meanwhile.
        let Some(contact) = last.as_mut().filter(|contact| contact.at == at) else {
            continue;
        };
        silence_rejections(&mut answers, &mut contact.rejected);
        let evidence = judge(&answers);
        let answered = answers.iter().filter(|(_, answer)| !matches!(answer, Answer::Silent));
        let reason = contact.conclude(evidence, answered.count() <= 1, clock.now());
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

/// Takes a refusal for silence if the primary still has a link to that replica that acknowledges nothing. A process that ends closes it.
fn silence_rejections(answers: &mut [(&Member, Answer)], rejected: &mut Vec<Address>) {
    let [(_, Answer::Info(its)), replicas @ ..] = answers else {
        return;
    };
    let listed = listed_replicas(its);
    let has_dead_link = usize::try_from(its.acking_replicas.all).is_ok_and(|acking| acking < listed.len());
    for (replica, answer) in replicas {
        let is_listed =
            |line: &HostPort| *line == replica.place() || line.host.eq_ignore_ascii_case(&replica.host_name);
        let was_rejected = rejected.contains(&replica.address);
        rejected.retain(|address| *address != replica.address);
        if matches!(answer, Answer::Refused) && (was_rejected || has_dead_link && listed.iter().any(is_listed)) {
            rejected.push(replica.address);
            *answer = Answer::Silent;
        }
    }
}

/// `answers` are those of the primary, and then of the replicas that were up.
fn judge(answers: &[(&Member, Answer)]) -> Evidence {
    let [(primary, Answer::Info(its)), replicas @ ..] = answers else {
        let promoted = answers.iter().skip(1).find(|(replica, answer)| {
            matches!(answer, Answer::Info(info) if info.role == Role::Primary && info.run_id.as_str() == replica.run_id)
        });
        return match promoted {
            Some((replica, _)) => Evidence::Replaced(format!("{} was promoted", replica.address)),
            None => Evidence::Doubt("neither does the last primary".to_owned()),
        };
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
                return Evidence::Replaced(format!("{} has left the primary at {}", replica.address, primary.address));
            }
            Answer::Refused => continue,
            Answer::Silent if replica.can_take_over() => silent = Some(replica.address),
            Answer::Info(_) | Answer::Silent => {}
        }
        // Another region has only one link to the primary, however many replicas it has.
        running += u32::from(!replica.follows_remotely);
    }
    let is_linked = |(replica, answer): &(&Member, Answer)| {
        replica.follows_remotely && matches!(answer, Answer::Info(info) if info.primary == Some(primary.address))
    };
    let links = running + u32::from(replicas.iter().any(is_linked));
    match silent.filter(|_| its.acking_replicas.all < links) {
        Some(silent) => Evidence::Doubt(format!("{silent} is out of reach, so it may have replaced the primary")),
        None => Evidence::Followed,
    }
}

#[cfg(test)]
mod tests {
    use cfgserver_model::ReplicaLine;
    use cfgserver_model::testing::{ADDRESSES, healthy_info};

    use super::*;

    fn members() -> [Member; 3] {
        [0, 1, 2].map(|place| Member {
            address: ADDRESSES[place],
            host_name: String::new(),
            run_id: ["a", "b", "b"][place].to_owned(),
            is_down: false,
            is_connected: true,
            last_error: String::new(),
            unfit: String::new(),
            is_last_resort: false,
            follows_remotely: false,
        })
    }

    fn judged(acking: u32, [first, second]: [Answer; 2]) -> &'static str {
        let [primary, one, other] = members();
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
        assert_eq!(judged(2, [replica(), Answer::Silent]), "followed", "only this instance misses it");
        assert_eq!(judged(1, [replica(), Answer::Refused]), "followed", "its process is gone");
        assert_eq!(judged(1, [replica(), info("restarted", Role::Primary)]), "followed");
        assert_eq!(judged(1, [replica(), Answer::Silent]), "doubt");
        assert_eq!(judged(0, [Answer::Silent, Answer::Silent]), "doubt");
        assert_eq!(judged(1, [replica(), info("b", Role::Primary)]), "replaced");
    }

    #[test]
    fn nodes_that_were_down_excuse_a_lost_replica_but_not_a_later_cut() {
        let [primary, replicas @ ..] = members();
        let group = Group {
            primary,
            replicas: replicas.into(),
            is_promoting: false,
            has_failover: false,
            is_managed: true,
            down_after_ms: 5_000,
        };
        let mut contact = Contact::new(group, Instant(0));
        let mut stops = |evidence, is_alone, at| contact.conclude(evidence, is_alone, Instant(at)).is_some();
        let doubt = || Evidence::Doubt(String::new());
        assert!(!stops(Evidence::Followed, false, 60_000));
        assert!(!stops(doubt(), false, 90_000), "another replica answers");
        assert!(!stops(Evidence::Followed, false, 100_000));
        assert!(!stops(doubt(), true, 105_000));
        assert!(stops(doubt(), true, 115_000));
    }

    #[test]
    fn a_promoted_replica_counts_although_the_primary_is_silent() {
        let [primary, replica, _] = members();
        let promoted = Answer::Info(healthy_info("b", Role::Primary).into());
        let evidence = judge(&[(&primary, Answer::Silent), (&replica, promoted)]);
        assert!(matches!(evidence, Evidence::Replaced(_)), "{evidence:?}");
    }

    #[test]
    fn a_firewall_that_rejects_is_not_taken_for_an_ended_process() {
        let [primary, replica, _] = members();
        let is_in_doubt = |is_listed: bool, rejected: &mut Vec<Address>| {
            let mut its = healthy_info("a", Role::Primary);
            let (address, offset) = (replica.address, 0);
            its.replicas = is_listed.then_some(ReplicaLine { address, offset }).into_iter().collect();
            let mut answers = [(&primary, Answer::Info(its.into())), (&replica, Answer::Refused)];
            silence_rejections(&mut answers, rejected);
            matches!(judge(&answers), Evidence::Doubt(_))
        };
        let mut rejected = Vec::new();
        assert!(!is_in_doubt(false, &mut rejected));
        assert!(is_in_doubt(true, &mut rejected));
        assert!(is_in_doubt(false, &mut rejected), "also after repl-timeout");
    }
}
