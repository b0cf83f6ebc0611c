//! An instance's process ends, and another begins: what is kept on disk, and what nobody knows any more.

use super::{Fleet, Index, Replica};

impl Fleet {
    /// The process ends.
    pub(crate) fn stop(&mut self, who: Index, now: u64) {
        if !self.servers[who].running {
            return;
        }
        // First those that copy: they have what was sent, not what was written.
        self.drop_replicas(who, now);
        self.freeze(who, now);
        if matches!(self.servers[who].replica, Replica::Loading { .. }) {
            self.servers[who].keys = 0;
            self.servers[who].offset = 0;
        }
        let server = &mut self.servers[who];
        server.running = false;
        server.stopped_at = now;
        server.hung_until = 0;
        server.replica = Replica::Down;
        server.link_lost_at = server.link_lost_at.or(Some(now));
        server.generation += 1;
        server.paused_until = 0;
        server.failing_over = None;
        let ended = std::mem::take(&mut server.conns);
        self.ended
            .extend(ended.into_iter().map(|(id, conn)| (who, id, conn.owner)));
    }

    /// What a stopped instance has on its disk is a snapshot from so many bytes before its end.
    pub(crate) fn keep_old_snapshot(&mut self, who: Index, bytes: u64) {
        let server = &mut self.servers[who];
        if !server.appends && !server.running {
            server.offset = server.offset.saturating_sub(bytes).max(2);
        }
    }

    /// A new process begins, with what its configuration file and its disk say.
    pub(crate) fn start(&mut self, who: Index, keeps_data: bool, load_ms: u64, now: u64) {
        if self.servers[who].running {
            return;
        }
        if self.servers[who].keeps.is_some() {
            return self.start_keeper(who, keeps_data, now);
        }
        let (lineage, offset) = (self.servers[who].lineage, self.servers[who].offset);
        let fresh = if keeps_data {
            let branch = self.lineages.branch(lineage, offset);
            self.inherit_emptiness(lineage, offset, branch);
            branch
        } else {
            self.lineages.fresh()
        };
        let server = &mut self.servers[who];
        server.running = true;
        server.found_file = keeps_data;
        server.starts += 1;
        server.started_at = now;
        server.follows = server.saved_follows;
        server.link_lost_at = None;
        server.written.clear();
        server.loading_until = now + 1;
        if keeps_data {
            server.loading_until = now + load_ms;
            if server.follows.is_none() {
                // A primary's stream begins anew; from Redis 7 on it remembers where it came from.
                let knows = server.version.starts_with('7') && !server.appends;
                server.second_lineage = knows.then_some(server.lineage);
                server.second_offset = server.offset;
                server.lineage = fresh;
            } else {
                // A snapshot has one id, and an append-only file has none.
                server.second_lineage = None;
                if server.appends {
                    server.lineage = fresh;
                    server.place_lost = true;
                }
            }
        } else {
            server.keys = 0;
            server.offset = 0;
            server.place_lost = false;
            server.second_lineage = None;
            server.lineage = fresh;
        }
        server.loaded_keys = server.keys;
        // A snapshot has the place in the stream, which a primary reads from Redis 7 on.
        server.has_backlog = server.follows.is_none() && server.second_lineage.is_some();
        let ready = server.loading_until;
        self.plan(who, ready + 1);
    }

    fn start_keeper(&mut self, who: Index, keeps_data: bool, now: u64) {
        let server = &mut self.servers[who];
        (server.running, server.started_at) = (true, now);
        server.starts += 1;
        if !keeps_data {
            self.forget(who, now);
        }
        self.plan(who, now + 1);
    }
}
