//! Waits for what the control does.

use std::time::Duration;

use cfgserver_state::State;

use super::fakes::{TestedLeader, address};

const DEADLINE: Duration = Duration::from_secs(20);

impl TestedLeader {
    /// Waits for a condition on the published state.
    pub(super) async fn until(&self, what: &str, holds: impl Fn(&State) -> bool) {
        let waiting = async {
            while !holds(&self.state()) {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        let done = tokio::time::timeout(DEADLINE, waiting).await;
        assert!(done.is_ok(), "not in time: {what}; {:#?}", self.diary());
    }

    pub(super) async fn until_primary(&self, group: &str, at: u32) {
        let what = format!("{group} moves to {at}");
        self.until(&what, |state| state.group_named(group).unwrap().primary == address(at))
            .await;
    }

    pub(super) async fn until_down(&self, instances: &[u32]) {
        let board = self.shared.board.clone();
        self.until("the instances are seen down", |state| {
            let seen: Vec<_> = state.groups().map(|group| board.sightings(group.id)).collect();
            let down = |at: u32| {
                seen.iter()
                    .any(|seen| seen.get(&address(at)).is_some_and(|s| s.verdict.is_down()))
            };
            instances.iter().all(|at| down(*at))
        })
        .await;
    }
}
