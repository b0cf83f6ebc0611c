//! Where the primaries are, for the test that looks for their addresses in replies.

use cfgserver_model::Address;

use super::TranscriptNode;

impl TranscriptNode {
    /// The primaries of all groups. None for a subscriber, which is sent addresses without asking for them.
    pub(crate) fn primaries(&self) -> Vec<Address> {
        let groups = self.state.groups().filter(|_| !self.session.subscribed());
        groups.map(|group| group.primary).collect()
    }
}
