//! Histories as they are written down while a simulation runs: one per name.

use std::collections::{BTreeMap, BTreeSet};

use cfgserver_model::resp::Reply;
use cfgserver_model::{GroupId, Revision, Term};
use cfgserver_state::{Command, State};

use super::group::{Group, settings};
use super::words::{Said, said};
use super::{Answer, Call, GroupSpec, Operation, Seen, Shape, check};

/// An operation that has begun.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    name: String,
    index: usize,
}

#[derive(Default)]
struct History {
    start: Option<Group>,
    operations: Vec<Operation<Call, Answer>>,
    /// Operations that were not carried out, and said so.
    void: Vec<usize>,
}

/// All names.
#[derive(Default)]
pub struct Histories {
    names: BTreeMap<String, History>,
    /// Failovers that planned work asks for: groups, the versions that they are planned on, and the leader's term.
    planned: BTreeSet<(GroupId, Revision, Term)>,
}

impl Histories {
    /// The name has this group before anything happens.
    pub fn starts_with(&mut self, name: &str, group: Group) {
        self.names.entry(name.to_owned()).or_default().start = Some(group);
    }

    pub fn begin(&mut self, name: &str, call: Call, place: u64, now: u64) -> Ticket {
        let history = self.names.entry(name.to_owned()).or_default();
        history.operations.push(Operation {
            may_be_behind: call == Call::Read,
            call,
            answer: None,
            invoked_at: now,
            answered_at: now,
            place,
            is_applied: true,
        });
        Ticket { name: name.to_owned(), index: history.operations.len() - 1 }
    }

    /// It was answered. An operation that is never ended is one whose outcome is unknown.
    pub fn end(&mut self, ticket: &Ticket, answer: Answer, now: u64) {
        if let Some(operation) = self.operation(ticket) {
            // A leader refuses a failover by itself: nothing is applied for that.
            operation.is_applied = operation.call != Call::Failover || answer == Answer::Done;
            operation.answer = Some(answer);
            operation.answered_at = now;
        }
    }

    /// It was answered that nothing was done.
    pub fn nothing_done(&mut self, ticket: &Ticket) {
        if let Some(history) = self.names.get_mut(&ticket.name) {
            history.void.push(ticket.index);
        }
    }

    /// What a reply says of it.
    pub fn said(&mut self, ticket: &Ticket, reply: &Reply, now: u64) {
        let Some(operation) = self.operation(ticket) else {
            return;
        };
        match said(&operation.call, reply) {
            Said::Answer(answer) => self.end(ticket, answer, now),
            Said::NothingDone => self.nothing_done(ticket),
            Said::Unknown => {}
        }
    }

    /// Planned work asks for a failover.
    pub fn moves_by_plan(&mut self, group: &cfgserver_model::Group, term: Term) {
        self.planned.insert((group.id, group.version, term));
    }

    /// An entry of this term was committed, at some time in between. What operators did not ask for, the cluster did by itself.
    pub fn committed(
        &mut self,
        (command, term): (&Command, Term),
        before: &State,
        after: &State,
        (from, until): (u64, u64),
    ) {
        let asked_for = matches!(
            command,
            Command::Monitor { .. } | Command::Configure { .. } | Command::Remove { .. } | Command::Set { .. }
        );
        let failover = match command {
            Command::OpenFailover { group, kind, .. } if kind.is_requested() => before.group(*group),
            _ => None,
        };
        let by_plan = |group: &cfgserver_model::Group| self.planned.contains(&(group.id, group.version, term));
        if asked_for || failover.is_some_and(|group| !by_plan(group)) {
            return;
        }
        for group in after.groups() {
            let Some(known) = before.group(group.id) else { continue };
            let (before, after) = (Shape::of(known), Shape::of(group));
            if before != after {
                let call = Call::Moves { before, after };
                self.settled(group.name.as_str(), call, Answer::Done, (from, until));
            }
        }
    }

    /// What a name is at the end, when everything that was answered is applied everywhere.
    pub fn ends_as(&mut self, name: &str, group: Option<&cfgserver_model::Group>, now: u64) {
        let seen =
            group.map(|group| Seen { primary: Some(group.primary.to_string()), settings: settings(&group.config) });
        self.settled(name, Call::Read, Answer::Seen(seen), (now, now));
    }

    fn settled(&mut self, name: &str, call: Call, answer: Answer, (invoked_at, answered_at): (u64, u64)) {
        let history = self.names.entry(name.to_owned()).or_default();
        history.operations.push(Operation {
            call,
            answer: Some(answer),
            invoked_at,
            answered_at,
            place: u64::MAX,
            may_be_behind: false,
            is_applied: true,
        });
    }

    pub fn leave_out(&mut self, name: &str) {
        self.names.remove(name);
    }

    /// Every name that something was asked of.
    pub fn names(&self) -> Vec<String> {
        self.names.keys().cloned().collect()
    }

    fn operation(&mut self, ticket: &Ticket) -> Option<&mut Operation<Call, Answer>> {
        self.names.get_mut(&ticket.name)?.operations.get_mut(ticket.index)
    }

    /// How many operations were written down.
    pub fn length(&self) -> usize {
        self.names.values().map(|history| history.operations.len()).sum()
    }

    /// The first name whose history no order explains.
    pub fn check(&self) -> Result<(), String> {
        for (name, history) in &self.names {
            let each = history.operations.iter().enumerate();
            let counts = |(index, operation): (usize, &Operation<Call, Answer>)| {
                // A read without an answer says nothing.
                let counts = !history.void.contains(&index) && (operation.answer.is_some() || !operation.may_be_behind);
                counts.then(|| operation.clone())
            };
            let operations: Vec<_> = each.filter_map(counts).collect();
            check::<GroupSpec>(&history.start, &operations)
                .map_err(|violation| format!("{name}: {}", violation.text))?;
        }
        Ok(())
    }
}
