//! Trials: a fault that a healthy cluster must survive in a certain way, and what is waited for then.
//!
//! A run has one at most, before its chaos, which seldom leaves a cluster healthy for long enough. The seed's number chooses
//! it, so that few seeds have all of them.

use cfgserver_model::NodeId;
use cfgserver_protocol::AdminRequest;

use super::super::faults::both;
use super::super::node;
use super::{Phase, SimulatedCluster};

/// What is tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Nothing is wrong for a while: the leader stays.
    Idle,
    /// One node of three is started on an older copy of its disk: it ends, or has all that it ever acknowledged.
    ///
    /// No rule can hold where a write was only on the restored node and on one that is gone. So the others run, hear each
    /// other and have caught up, and nothing else goes wrong before the restored node has ended or caught up.
    OlderCopy,
    /// The same with two of three at once.
    ///
    /// No rule can hold where the third is gone, or lacks what only these two had. So the third has caught up, and was told
    /// by both how far they are since the copies were made.
    OlderCopies,
    /// The follower restarts on which the leader's lease rests, while the other one wants to be elected.
    Restart,
    /// The leader dies while each sync of another node takes long: so does its vote.
    SlowVote,
    /// All nodes lose their power while they write.
    Blackout,
}

/// By the seed's number.
const TRIALS: &[Option<(Kind, &str)>] = &[
    None,
    Some((Kind::OlderCopy, "trial: an older copy")),
    Some((Kind::Restart, "trial: restart beside a lease")),
    Some((Kind::SlowVote, "trial: slow vote")),
    Some((Kind::Blackout, "trial: blackout")),
    Some((Kind::OlderCopies, "trial: two older copies")),
    None,
    Some((Kind::Idle, "trial: idle")),
];

/// What a sweep should reach.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    TRIALS.iter().flatten().map(|(_, name)| *name)
}

const IDLE_MS: u64 = 6_000;
/// A restored node ends or catches up within this, and some round trips.
const RESTORED_MS: u64 = 6_000;
/// After a blackout faults go on when there is a leader, or after this.
const DARK_MS: u64 = 10_000;
/// How often something is written before a blackout.
const WRITE_EVERY_MS: u64 = 20;

/// A trial that goes on, and what is waited for.
#[derive(Debug)]
pub(super) enum Trial {
    Idle {
        until: u64,
    },
    /// Nodes that were started on older copies end, or come to this place of the log.
    Restored {
        nodes: Vec<NodeId>,
        last: Option<u64>,
        until: u64,
    },
    /// This follower is about to be killed, and back at once.
    Restarts {
        follower: NodeId,
        leader: NodeId,
        at: u64,
    },
    /// It is not back yet.
    Starts {
        follower: NodeId,
        leader: NodeId,
    },
    /// Two leases would be valid by now.
    Restarted {
        until: u64,
    },
    /// A node is elected although each sync of `slow` takes long.
    Election {
        slow: NodeId,
        dead: NodeId,
        sync_ms: u64,
        since: u64,
    },
    /// Nodes write until they lose their power.
    Writes {
        until: u64,
    },
    Dark {
        until: u64,
    },
}

impl Trial {
    /// Nothing is wrong.
    pub(super) fn is_idle(&self) -> bool {
        matches!(self, Self::Idle { .. })
    }
}

impl SimulatedCluster {
    /// Begins the trial of this seed, if it has one and the cluster is of the right size.
    pub(super) fn begin_trial(&mut self) -> Option<Trial> {
        let (kind, name) = TRIALS[(self.seed % TRIALS.len() as u64) as usize]?;
        let (now, leader, members) = (self.now(), self.leader()?, self.members());
        if members.len() != 3 && kind != Kind::Idle {
            return None;
        }
        self.tell("world", name);
        self.coverage.mark(name);
        let mut followers: Vec<NodeId> = members.iter().copied().filter(|id| *id != leader).collect();
        if self.chance.permille(500) {
            followers.reverse();
        }
        let lease_ms = self.lease_ms();
        Some(match kind {
            Kind::Idle => Trial::Idle { until: now + IDLE_MS },
            Kind::OlderCopy => {
                let id = *self.chance.pick(&members);
                self.start_on_copies(vec![id])
            }
            Kind::OlderCopies => {
                let spared = *self.chance.pick(&members);
                self.start_on_copies(members.into_iter().filter(|id| *id != spared).collect())
            }
            Kind::Restart => {
                let ways = both(node::address(leader), [node::address(followers[1])]);
                self.cut(ways, 6 * lease_ms);
                Trial::Restarts { follower: followers[0], leader, at: now + self.chance.within(lease_ms, 2 * lease_ms) }
            }
            Kind::SlowVote => {
                let sync_ms = self.chance.within(300, 2_000);
                self.sync_takes(followers[0], sync_ms);
                self.goes_down(leader, false, 2 * self.elected_within_ms(sync_ms));
                Trial::Election { slow: followers[0], dead: leader, sync_ms, since: now }
            }
            Kind::Blackout => {
                let sync_ms = self.chance.within(50, 400);
                members.iter().for_each(|id| self.sync_takes(*id, sync_ms));
                let until = now + self.round_trip_ms + self.chance.within(sync_ms, 4 * sync_ms);
                Trial::Writes { until }
            }
        })
    }

    /// What comes next in a trial; `None`: it has passed.
    pub(super) fn next_of_trial(&mut self, trial: Trial) -> Result<Option<Trial>, String> {
        let now = self.now();
        let goes_on = match trial {
            Trial::Idle { until } | Trial::Restarted { until } => now < until,
            Trial::Dark { until } => now < until && self.leader().is_none(),
            Trial::Restored { ref nodes, last, until, .. } => {
                let is_open = |id: &&NodeId| !self.is_gone(**id) && !self.has_applied(**id, last);
                match nodes.iter().find(is_open) {
                    Some(id) if now >= until => {
                        return Err(format!(
                            "node {id} runs on an older copy of its disk, and lacks what it acknowledged"
                        ));
                    }
                    Some(_) => true,
                    None => return self.replace_restored(nodes).map(|()| None),
                }
            }
            Trial::Restarts { follower, leader, at } if now >= at => {
                let lasts = self.chance.within(1, 20);
                self.goes_down(follower, false, lasts);
                return Ok(Some(Trial::Starts { follower, leader }));
            }
            Trial::Starts { follower, leader } if self.machine(follower).running().is_some() => {
                let lasts = 2 * self.lease_ms();
                self.cut(both(node::address(leader), [node::address(follower)]), lasts);
                return Ok(Some(Trial::Restarted { until: now + lasts }));
            }
            Trial::Election { slow, dead, sync_ms, since } => {
                if self.is_elected() {
                    let ms = now - since;
                    self.tell("world", &format!("a node is elected {ms} ms after the leader died"));
                    self.usual_disk(slow);
                    self.boot(dead);
                    return Ok(None);
                }
                let limit_ms = self.elected_within_ms(sync_ms);
                if now > since + limit_ms {
                    return Err(format!(
                        "a leader soon after the last one: none after {limit_ms} ms while a sync of node {slow} takes {sync_ms} ms"
                    ));
                }
                true
            }
            Trial::Writes { until } if now >= until => {
                for id in self.members() {
                    let lasts = self.chance.within(100, 1_000);
                    self.goes_down(id, true, lasts);
                    self.usual_disk(id);
                }
                return Ok(Some(Trial::Dark { until: now + DARK_MS }));
            }
            Trial::Writes { .. } => {
                let leader = self.leader().filter(|_| now.is_multiple_of(WRITE_EVERY_MS));
                if let Some(process) = leader.and_then(|leader| self.machine(leader).running()) {
                    process.write_nothing();
                }
                true
            }
            Trial::Restarts { .. } | Trial::Starts { .. } => true,
        };
        Ok(goes_on.then_some(trial))
    }

    /// A node has been elected so soon after the last leader died, when each sync of another one takes so long.
    fn elected_within_ms(&self, sync_ms: u64) -> u64 {
        5 * self.lease_ms() / 2 + 6 * self.round_trip_ms + 2 * sync_ms
    }

    /// Nodes lose their power, and come back on older copies of their disks.
    fn start_on_copies(&mut self, nodes: Vec<NodeId>) -> Trial {
        let last = self.ledger.last();
        for id in &nodes {
            let lasts = self.chance.within(100, 800);
            self.goes_down(*id, true, lasts);
            if self.machine(*id).restore() {
                self.tell("world", &format!("node {id} gets an older copy of its disk"));
            }
        }
        let until = self.now() + RESTORED_MS + 10 * self.round_trip_ms;
        Trial::Restored { nodes, last, until }
    }

    /// An operator replaces a restored node that has ended, if there is a majority without it.
    fn replace_restored(&mut self, nodes: &[NodeId]) -> Result<(), String> {
        let gone: Vec<NodeId> = nodes.iter().copied().filter(|id| self.is_gone(*id)).collect();
        if let [id] = gone[..] {
            self.wishes.push(AdminRequest::RemoveNode { id });
            self.add_node();
        }
        if gone.len() > 1 {
            let last = self.ledger.last();
            let mut rest = self.members().into_iter().filter(|id| !gone.contains(id));
            if let Some(id) = rest.find(|id| !self.has_applied(*id, last)) {
                return Err(format!("node {id} lacks acknowledged writes, and the others have ended"));
            }
            self.phase = Phase::Over;
        }
        Ok(())
    }
}
