//! What Redis 7 and later do with their replication ids and backlog. The simulator of joined pools follows these rules, and a test holds
//! them against real servers.

/// A server's replication ids, and whether it has a backlog. Without one, its writes are in no stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamIds {
    pub id: String,
    /// The id before, and the first offset that is not of it.
    pub former: Option<(String, u64)>,
    pub lacks_backlog: bool,
}

impl StreamIds {
    /// A server that has a backlog, and has known no other history.
    pub fn new(id: &str) -> Self {
        let id = id.to_owned();
        Self { id, ..Self::default() }
    }

    /// A replica that has started from a snapshot of history `saved`.
    pub fn of_restarted_replica(saved: &str) -> Self {
        Self { lacks_backlog: true, ..Self::new(saved) }
    }

    /// A primary that has started from a snapshot of history `saved` at this offset.
    pub fn of_restarted_primary(saved: &str, offset: u64, new_id: &str) -> Self {
        let mut ids = Self::new(saved);
        ids.promote(offset, new_id);
        ids
    }

    /// A primary that has started from an append-only file.
    pub fn of_append_only_file(new_id: &str) -> Self {
        Self { lacks_backlog: true, ..Self::new(new_id) }
    }

    /// `REPLICAOF NO ONE` at this offset.
    pub fn promote(&mut self, offset: u64, new_id: &str) {
        let former = std::mem::replace(&mut self.id, new_id.to_owned());
        self.former = Some((former, offset + 1));
    }

    /// A replica or a keeper asks a primary for its stream.
    pub fn attach(&mut self, new_id: &str) {
        if self.lacks_backlog {
            *self = Self::new(new_id);
        }
    }
}
