//! What must hold, one file each. They look at what really happened, not at what a node believes.
//!
//! | the safety rules | files |
//! |---|---|
//! | 1 committed before done | `promotion`, `one_candidate`, `moved` |
//! | 2 one place changes the address | `addresses`, `chain`, `proxies` |
//! | 3 a sighting decides, not a reply | `promotion`, `moved`, `fence` |
//! | 4 only the leader orders | `lease`, `fence` |
//! | 5 votes are state | `quorum`, `window` |
//! | 6 no way back after the order to promote | `cancel`, `promotion` |
//! | 7 a leader that cannot reach is not the right one | `hand_over`, `well` |
//! | 8 a successor needs nothing but the log and the world | `well`, `same_state` |
//! | 9 identity | `foreign`, `trusted` |
//! | 10 never promoted | `promotion`, `synced`, `chosen`, `old_data`, `most_history`, `kept` |
//! | 11 repair is careful | `last_copy`, `on_disk`, `wiped`, `addresses`, `parallel` |
//! | 12 the old primary is fenced | `fenced`, `paused`, `coordinated` |
//! | 13 observation is local | no file: what a node shows without a majority is asked of real processes |
//! | 14 a stalled node does not judge | `window` |
//! | 15 a brake on flapping | `brake` |
//! | 16 confirmed writes survive | `confirmed`, `one_writer`, `writable`, `whole` |
//!
//! Beside them: what operators were told is done, is done (`acknowledged`); what they turned off is off (`maintenance`); nothing happens to a removed group
//! (`removed`); every switch is in the history (`history`); what proxies route by is the same everywhere, and moves no key
//! (`topology`, `keys`); planned work takes no last copy, waits when it is told to, and ends (`drained`); instances that join a
//! group lose only data that was given up (`discarded`), a group keeps its copies while they come and go (`members`), and those
//! that have left stay away (`left`), a split of a group loses no write (`split`), a merge keeps every key (`merged`), and a keeper mixes no histories (`prefix`); only writes on a disk need an operator (`needed`); after the faults all is well (`well`, and `chain`, `paused`, `proxies` for their parts).

mod acknowledged;
mod addresses;
mod brake;
mod cancel;
mod chain;
mod chosen;
mod confirmed;
mod coordinated;
mod cut_off;
mod discarded;
mod drained;
mod evidence;
mod exemptions;
mod fence;
mod fenced;
mod foreign;
mod hand_over;
mod history;
mod identity;
mod kept;
mod keys;
mod last_copy;
mod lease;
mod left;
mod maintenance;
mod members;
mod merged;
mod most_history;
mod moved;
mod needed;
mod old_data;
mod on_disk;
mod one_candidate;
mod one_writer;
mod parallel;
mod paused;
mod prefix;
mod promotion;
mod proxies;
mod quorum;
mod removed;
mod replaced;
mod same_state;
mod scene;
mod split;
mod started;
mod synced;
mod topology;
mod trusted;
mod well;
mod whole;
mod window;
mod wiped;
mod writable;

pub(crate) use confirmed::RECOVERIES;
pub(crate) use identity::is_reported;
pub(crate) use merged::MERGE_SITUATIONS;
pub(crate) use needed::{MEMBER_IS_HELD, WAITS_FOR_DISK};
pub(crate) use on_disk::ACCEPTED_LOSS;
pub(crate) use quorum::LOADING_PRIMARY_REPLACED;
use scene::nodes;
pub(crate) use scene::{InfoReply, Listener, NodeScene, ProxyScene, Received, Scene, leader};
pub(crate) use well::lawful_wait_ms;

use crate::fact::Fact;
use crate::faults::Mode;

/// A rule that every step must keep.
trait Invariant {
    /// What it says, in a few words.
    fn name(&self) -> &'static str;
    /// Looks at what happened.
    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String>;
    /// Whether all is well again, as far as it can tell.
    fn well(&self, _scene: &dyn Scene) -> Result<(), String> {
        Ok(())
    }
    /// Looks back, when all is well again.
    fn at_the_end(&mut self, _scene: &dyn Scene) -> Result<(), String> {
        Ok(())
    }
}

pub(crate) struct Invariants {
    rules: Vec<Box<dyn Invariant>>,
}

impl Invariants {
    pub(crate) fn new() -> Self {
        Self {
            rules: vec![
                Box::<one_candidate::OneCandidate>::default(),
                Box::<promotion::Promotion>::default(),
                Box::<quorum::Quorum>::default(),
                Box::<chain::Chain>::default(),
                Box::<chosen::Chosen>::default(),
                Box::<old_data::OldData>::default(),
                Box::<most_history::MostHistory>::default(),
                Box::<window::Window>::default(),
                Box::<lease::Lease>::default(),
                Box::<foreign::Foreign>::default(),
                Box::<last_copy::LastCopy>::default(),
                Box::<on_disk::OnDisk>::default(),
                Box::<wiped::Wiped>::default(),
                Box::<needed::Needed>::default(),
                Box::<cut_off::CutOff>::default(),
                Box::<kept::Kept>::default(),
                Box::<cancel::Cancel>::default(),
                Box::<brake::Brake>::default(),
                Box::<parallel::Parallel>::default(),
                Box::<same_state::SameState>::default(),
                Box::<synced::Synced>::default(),
                Box::<moved::Moved>::default(),
                Box::<addresses::Addresses>::default(),
                Box::<removed::Removed>::default(),
                Box::<paused::Paused>::default(),
                Box::<fence::Fence>::default(),
                Box::<fenced::Fenced>::default(),
                Box::<coordinated::Coordinated>::default(),
                Box::<acknowledged::Acknowledged>::default(),
                Box::<proxies::Proxies>::default(),
                Box::<trusted::Trusted>::default(),
                Box::<hand_over::HandOver>::default(),
                Box::<maintenance::Maintenance>::default(),
                Box::<topology::Documents>::default(),
                Box::<keys::Keys>::default(),
                Box::<drained::Drained>::default(),
                Box::<discarded::Discarded>::default(),
                Box::<members::Members>::default(),
                Box::<left::Left>::default(),
                Box::<history::Recorded>::default(),
                Box::<split::Split>::default(),
                Box::<prefix::Prefix>::default(),
                Box::<well::Well>::default(),
            ],
        }
    }

    /// The rules about data, which also hold when addresses change hands and the log starts again from a backup.
    pub(crate) fn about_data() -> Self {
        Self {
            rules: vec![
                Box::<old_data::OldData>::default(),
                Box::<lease::Lease>::default(),
                Box::<foreign::Foreign>::default(),
                Box::<last_copy::LastCopy>::default(),
                Box::<on_disk::OnDisk>::default(),
                Box::<wiped::Wiped>::default(),
                Box::<needed::Needed>::default(),
                Box::<synced::Synced>::default(),
                Box::<kept::Kept>::default(),
                Box::<paused::Paused>::default(),
                Box::<started::Started>::default(),
                Box::<well::Well>::default(),
            ],
        }
    }

    /// The promises of `confirming-replicas`, and that the group recovers.
    pub(crate) fn about_confirmed_writes(mode: Mode) -> Self {
        let mut rules: Vec<Box<dyn Invariant>> = vec![
            Box::new(confirmed::Confirmed::new(mode)),
            Box::<whole::Whole>::default(),
            Box::<needed::Needed>::default(),
            Box::<writable::Writable>::default(),
            Box::<lease::Lease>::default(),
            Box::<well::Well>::default(),
        ];
        if mode != Mode::Beyond {
            rules.push(Box::<one_writer::OneWriter>::default());
        }
        Self { rules }
    }

    /// The rules that hold while groups end and begin, and their instances are used again.
    pub(crate) fn about_merges() -> Self {
        Self {
            rules: vec![
                Box::<merged::Merged>::default(),
                Box::<left::Left>::default(),
                Box::<lease::Lease>::default(),
                Box::<paused::Paused>::default(),
                Box::<same_state::SameState>::default(),
                Box::<well::Well>::default(),
            ],
        }
    }

    pub(crate) fn names(&self) -> Vec<&'static str> {
        self.rules.iter().map(|rule| rule.name()).collect()
    }

    pub(crate) fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        for rule in &mut self.rules {
            rule.check(scene, fact).map_err(|why| format!("{}: {why}", rule.name()))?;
        }
        Ok(())
    }

    pub(crate) fn at_the_end(&mut self, scene: &dyn Scene) -> Result<(), String> {
        for rule in &mut self.rules {
            rule.at_the_end(scene).map_err(|why| format!("{}: {why}", rule.name()))?;
        }
        Ok(())
    }

    pub(crate) fn all_is_well(&self, scene: &dyn Scene) -> Result<(), String> {
        self.rules.iter().try_for_each(|rule| rule.well(scene))
    }
}
