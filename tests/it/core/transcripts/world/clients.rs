//! The connections of the node: the one of the transcript, and others that are only listed.

use cfgserver_api::view::Clients;
use cfgserver_model::access::{DenialLog, LoggedDenial};

pub(super) struct OneClient<'a> {
    pub(super) lines: String,
    pub(super) denials: &'a DenialLog,
}

impl Clients for OneClient<'_> {
    fn list(&self) -> String {
        self.lines.clone()
    }

    fn count(&self) -> u64 {
        1
    }

    fn max(&self) -> u64 {
        10_000
    }

    fn subscribers(&self) -> u64 {
        0
    }

    fn denials(&self, count: usize) -> Vec<LoggedDenial> {
        self.denials.latest(count)
    }
}
