//! Inside the fault model, every write that a client saw confirmed is on each primary that lookups name. Beyond it, `cfgserver lost`
//! says that confirmed writes may be lost, after any that is.

use cfgserver_model::{ConfirmedLoss, DurabilityCheck};
use cfgserver_state::{Command, HistoryEvent, State};

use super::one_writer::{Succession, the_group};
use super::{Invariant, Scene};
use crate::fact::Fact;
use crate::faults::Mode;
use crate::redis::{Index, Position};

/// The cases of the recovery, by what the promoted instance is.
pub(crate) const RECOVERIES: [&str; 4] = [
    "recovery: the former primary, which syncs every write",
    "recovery: an instance that kept running",
    "recovery: the former primary, with its append-only file",
    "recovery: another restarted instance, or a snapshot",
];

pub(super) struct Confirmed {
    mode: Mode,
    succession: Succession,
    /// The confirmed writes, with when each was confirmed.
    writes: Vec<(Position, u64)>,
    /// A primary, its stream, and how many of the writes it is known to have.
    verified: Option<(Index, u32, usize)>,
    /// When `cfgserver lost` last got an entry that says that confirmed writes may be lost.
    reported_at: u64,
    /// When the last failover or switchover was completed.
    switched_at: u64,
}

impl Confirmed {
    pub(super) fn new(mode: Mode) -> Self {
        Self {
            mode,
            succession: Succession::default(),
            writes: Vec::new(),
            verified: None,
            reported_at: 0,
            switched_at: 0,
        }
    }

    /// Fails if the named primary serves, and lacks an unreported write that was confirmed by the time `until`.
    fn check_primary(&mut self, scene: &dyn Scene, until: u64) -> Result<(), String> {
        let fleet = scene.fleet();
        let Some(primary) = self.succession.primary().filter(|who| fleet.servers[*who].serves(scene.now())) else {
            return Ok(());
        };
        let stream = fleet.servers[primary].lineage;
        let known = self.verified.filter(|(who, its, _)| (*who, *its) == (primary, stream));
        let unchecked = &self.writes[known.map_or(0, |(.., count)| count)..];
        self.verified = Some((primary, stream, self.writes.len()));
        scene.judges(self.name());
        let is_reported = |at: u64| self.mode == Mode::Beyond && at <= self.reported_at;
        let mut lost = unchecked
            .iter()
            .filter(|(write, at)| *at <= until && !fleet.has_write(primary, *write) && !is_reported(*at));
        let Some((write, at)) = lost.next() else {
            return Ok(());
        };
        let (name, ago) = (&fleet.servers[primary].name, scene.now() - at);
        Err(format!("{name} lacks {write:?}, which was confirmed {ago} ms ago, and {} more", lost.count()))
    }
}

/// Whether an entry of the log has added a report that confirmed writes may be lost, or has changed one into that.
fn has_new_report(before: &State, after: &State) -> bool {
    let mut recent = after.history().before(u64::MAX).take(20);
    recent.any(|(revision, record)| {
        let HistoryEvent::Switched(switched) = &record.what else {
            return false;
        };
        let report = switched.lost.as_ref();
        let is_new = |at| at > before.header().now || before.history().get(revision).is_none();
        report.is_some_and(|lost| {
            lost.confirmed == Some(ConfirmedLoss::Possible) && lost.loss.is_possible() && is_new(lost.at)
        })
    })
}

fn note_recovery(scene: &dyn Scene, command: &Command) {
    let Command::OpenFailover { check: DurabilityCheck::Recovery, candidate, .. } = command else {
        return;
    };
    let Some(server) = scene.server_at(*candidate) else {
        return;
    };
    let has_own_file = *candidate == the_group(&scene.state()).primary && server.appends;
    let [syncs_always, kept_running, own_file, other] = RECOVERIES;
    scene.judges(if has_own_file && server.syncs_always() {
        syncs_always
    } else if has_own_file {
        own_file
    } else if server.was_in_sync {
        kept_running
    } else {
        other
    });
}

impl Invariant for Confirmed {
    fn name(&self) -> &'static str {
        "confirmed writes survive"
    }

    fn check(&mut self, scene: &dyn Scene, fact: &Fact) -> Result<(), String> {
        let has_new_setting = self.succession.observe(scene, fact);
        if has_new_setting || !self.succession.is_primary_promised() {
            (self.writes, self.verified) = (Vec::new(), None);
        }
        match fact {
            Fact::WriteConfirmed { server, write, replicas }
                if *replicas == self.succession.setting() && self.succession.is_promised(*server) =>
            {
                self.writes.push((*write, scene.now()));
            }
            Fact::Committed { command, before, after, .. } => {
                note_recovery(scene, command);
                if matches!(command.as_ref(), Command::CompletePromotion { .. }) {
                    self.switched_at = scene.now();
                }
                if has_new_report(before, after) {
                    self.reported_at = scene.now();
                }
            }
            Fact::WriteAccepted { .. } => {}
            _ => return Ok(()),
        }
        match self.mode {
            Mode::Inside | Mode::ForGood => self.check_primary(scene, u64::MAX),
            // The report precedes the first write to a promoted instance. A node can report only later what it has not caused: that a
            // primary has started without its fence, or that a former one has had writes confirmed since an operator replaced it.
            Mode::Beyond => match *fact {
                Fact::WriteAccepted { server }
                    if self.succession.primary() == Some(server)
                        && !scene.fleet().servers[server].started_as_primary =>
                {
                    self.check_primary(scene, self.switched_at)
                }
                _ => Ok(()),
            },
        }
    }

    fn at_the_end(&mut self, scene: &dyn Scene) -> Result<(), String> {
        self.verified = None;
        self.check_primary(scene, u64::MAX)
    }
}
