//! What holds of leaders at every moment, whatever is wrong: two leases are never valid at once. And while nothing is
//! wrong the first leader stays.

use cfgserver_model::{NodeId, Term};

use super::node::Machine;

/// What is known of leaders so far.
#[derive(Debug, Default)]
pub(super) struct Leaderships {
    /// The term on which all nodes agreed first.
    first: Option<Term>,
}

impl Leaderships {
    /// Looks at all nodes. `well`: nothing has gone wrong yet.
    pub(super) fn check(&mut self, machines: &[Machine], well: bool) -> Result<(), String> {
        let believed = machines.iter().map(|machine| (machine.id, machine.leadership()));
        let believed = believed.filter_map(|(id, leadership)| Some((id, leadership?)));
        let (mut leaders, mut newest, mut agree) = (0, 0, true);
        let mut last = None;
        for (_, leadership) in believed {
            leaders += usize::from(leadership.is_leader);
            newest = newest.max(leadership.term);
            let same = (leadership.leader, leadership.term);
            agree &= leadership.leader.is_some() && last.is_none_or(|last| last == same);
            last = Some(same);
        }
        if leaders > 1 {
            let holds =
                |machine: &&Machine| machine.leadership().is_some_and(|it| it.is_leader) && machine.holds_lease();
            let leased: Vec<NodeId> = machines.iter().filter(holds).map(|machine| machine.id).collect();
            if leased.len() > 1 {
                return Err(format!("one lease at a time: nodes {leased:?} hold one each"));
            }
        }
        if !well {
            return Ok(());
        }
        match self.first {
            None if agree && leaders == 1 => self.first = Some(newest),
            Some(first) if newest > first => {
                return Err(format!(
                    "no election without a reason: term {first} ended in term {newest} although nothing was wrong"
                ));
            }
            _ => {}
        }
        Ok(())
    }
}
