//! What the nodes of a scenario see of the instances, and how they vote.

use std::collections::BTreeSet;
use std::sync::Arc;

use cfgserver_failover::detection::{Tally, cast_vote};
use cfgserver_failover::planner::{self, PlannerInput};
use cfgserver_model::{Address, Group, InstanceInfo, Instant, LinkState, NodeId, Sighting, Verdict};
use cfgserver_protocol::VoteVerdict;

use super::cluster::FakeCluster;
use super::server::{Disk, Server};

const INFO_EVERY_MS: u64 = 1_000;

impl FakeCluster {
    pub(super) fn reaches(&self, node: NodeId, address: Address) -> bool {
        let answers = self.at(address).is_some_and(|server| server.answers() && !server.refuses_nodes);
        answers && !self.cut.contains(&(node, address))
    }

    pub(super) fn facts_at(&self, address: Address) -> InstanceInfo {
        let server = self.at(address).expect("an instance");
        server.facts(&self.servers, self.now)
    }

    /// What every living node sees of every member.
    pub(super) fn probe(&mut self) {
        let now = self.instant();
        let groups: Vec<Arc<Group>> = self.state.groups().cloned().collect();
        let mut sightings = std::mem::take(&mut self.sightings);
        for node in &self.alive {
            let seen = sightings.entry(*node).or_default();
            for group in &groups {
                for address in group.addresses() {
                    let sighting = seen.entry(*address).or_insert_with(|| first_sighting(now));
                    let news = self.look(sighting, *node, *address, group);
                    self.news_of_votes |= news.verdict || news.info;
                    if (news.verdict || news.info) && *node == self.leader {
                        self.dirty.insert(group.id);
                    }
                }
            }
        }
        self.sightings = sightings;
    }

    fn look(&self, sighting: &mut Sighting, node: NodeId, address: Address, group: &Group) -> News {
        let now = self.instant();
        let before = sighting.verdict;
        let mut info = false;
        let silent = now.since(sighting.ok_reply_at) >= group.config.effective_down_after_ms();
        let server = self.at(address);
        let refused =
            server.is_some_and(|server| !server.alive || server.refuses_nodes) && !self.cut.contains(&(node, address));
        let refused_after_ms = group.config.refused_after_ms;
        let is_refused_long = refused && refused_after_ms > 0 && now.since(sighting.reply_at) >= refused_after_ms;
        let newly_down = (silent || is_refused_long) && !sighting.verdict.is_down();
        let signs = (refused, is_refused_long && !silent);
        let has_new_signs = signs != (sighting.refused, sighting.is_down_early);
        (sighting.refused, sighting.is_down_early) = signs;
        if self.reaches(node, address) {
            sighting.has_save_points = server.map(|server| server.disk == Disk::Snapshots);
            sighting.delays_full_sync = server.is_some_and(|server| server.delays_full_sync);
            let reconnected = sighting.link == LinkState::Disconnected;
            sighting.link = LinkState::Connected;
            sighting.reply_at = now;
            if !self.at(address).is_some_and(|server| server.cannot_save) {
                sighting.verdict = Verdict::Up;
                sighting.ok_reply_at = now;
            } else if newly_down {
                sighting.verdict = Verdict::Down { since: now };
            }
            let due = sighting.last_info_at.is_none_or(|at| now.since(at) >= INFO_EVERY_MS);
            if reconnected || due || before != sighting.verdict {
                let known = sighting.last_info.clone();
                self.read_info(sighting, address, now);
                info = known != sighting.last_info;
            }
            if let Some(info) = &sighting.last_info {
                sighting.continuity.on_replies(info, Some(sighting.ok_reply_at), now);
            }
            if before.is_down() && !sighting.verdict.is_down() {
                sighting.continuity.ready_at = now;
            }
        } else {
            sighting.link = LinkState::Disconnected;
            if newly_down {
                sighting.verdict = Verdict::Down { since: now };
            }
        }
        News { verdict: before != sighting.verdict || has_new_signs, info }
    }

    fn read_info(&self, sighting: &mut Sighting, address: Address, now: Instant) {
        let info = self.facts_at(address);
        if sighting.last_info.as_ref().is_none_or(|known| known.role != info.role) {
            sighting.role_since = now;
        }
        if sighting.offset_history.needs_sample(&info, now) {
            Arc::make_mut(&mut sighting.offset_history).record(&info, now);
        }
        let before = sighting.last_info.as_deref().zip(sighting.last_info_at);
        sighting.continuity.on_info(before, &info, now);
        sighting.dir = self.at(address).map(Server::dir).unwrap_or_default();
        sighting.last_info = Some(Arc::new(info));
        sighting.last_info_at = Some(now);
    }

    pub(super) fn refresh_info(&mut self, group: &Group) {
        let now = self.instant();
        for address in group.addresses() {
            if !self.reaches(self.leader, *address) {
                continue;
            }
            let mut sightings = std::mem::take(&mut self.sightings);
            if let Some(sighting) = sightings.get_mut(&self.leader).and_then(|seen| seen.get_mut(address)) {
                self.read_info(sighting, *address, now);
            }
            self.sightings = sightings;
        }
        self.dirty.insert(group.id);
    }

    pub(super) fn tally(&self, group: &Group) -> Tally {
        let mut tally =
            Tally { electorate: u32::try_from(self.state.electorate().count()).unwrap(), ..Tally::default() };
        for node in &self.alive {
            let Some(seen) = self.sightings.get(node) else { continue };
            let vote = cast_vote(group, seen.get_key_value(&group.primary).into_iter());
            match vote.verdict {
                _ if vote.has_ended => tally.ended += 1,
                VoteVerdict::Down => tally.down += 1,
                VoteVerdict::Up => tally.up += 1,
                VoteVerdict::Unknown => {}
            }
            let up = |address: &Address| seen.get(address).is_some_and(|sighting| sighting.verdict == Verdict::Up);
            let reach = group.replicas().map(|(address, _)| *address).filter(up).collect();
            tally.reachable.insert(*node, reach);
            tally.eligible.insert(*node, self.fit(*node, group));
        }
        tally
    }

    /// The replicas that a node would promote if it led.
    fn fit(&self, node: NodeId, group: &Group) -> BTreeSet<Address> {
        if !planner::needs_candidate(group) {
            return BTreeSet::new();
        }
        let input = PlannerInput {
            group,
            sightings: &self.sightings[&node],
            tally: &Tally::default(),
            fleet: &self.state,
            node,
            times: self.times(),
        };
        planner::eligible_replicas(&input, self.instant())
    }

    pub(super) fn count_votes(&mut self) {
        if !std::mem::take(&mut self.news_of_votes) {
            return;
        }
        let groups: Vec<Arc<Group>> = self.state.groups().cloned().collect();
        for group in groups {
            let tally = self.tally(&group);
            if self.votes.get(&group.id) != Some(&tally) {
                self.votes.insert(group.id, tally);
                self.dirty.insert(group.id);
            }
        }
    }
}

/// What changed with a look at an instance.
struct News {
    verdict: bool,
    info: bool,
}

fn first_sighting(now: Instant) -> Sighting {
    Sighting { watched_since: now, ok_reply_at: now, reply_at: now, role_since: now, ..Sighting::default() }
}
