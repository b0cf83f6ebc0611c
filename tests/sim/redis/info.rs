//! INFO, as an instance prints it.

use std::fmt::Write as _;

use super::{Fleet, Index, Keys, Replica, Server};

impl Fleet {
    /// The sections that cfgserver reads, in the layout of Redis 7.0; older ones lack some lines.
    pub(crate) fn info(&self, who: Index, now: u64) -> String {
        let server = &self.servers[who];
        let mut text = String::with_capacity(640);
        let loading = server.loading(now);
        let uptime = now.saturating_sub(server.started_at) / 1_000;
        _ = write!(
            text,
            "# Server\r\nredis_version:{}\r\nrun_id:{}\r\ntcp_port:{}\r\nuptime_in_seconds:{uptime}\r\nconfig_file:{}\r\n\r\n\
             # Persistence\r\nloading:{}\r\naof_enabled:{}\r\n",
            server.version,
            server.run_id().as_str(),
            server.address.port,
            server.config_file(),
            u8::from(loading),
            u8::from(server.appends),
        );
        let (keys, changes) = self.keys_shown(who, now);
        _ = write!(text, "rdb_changes_since_last_save:{changes}\r\nrdb_last_save_time:{}\r\n", server.saved_at / 1_000);
        if server.appends {
            _ = write!(text, "aof_base_size:{}\r\n", if server.found_file { 89 } else { 0 });
        }
        if server.version.starts_with('7') {
            _ = write!(text, "rdb_last_load_keys_loaded:{}\r\n", server.loaded_keys);
        }
        text.push_str("\r\n# Replication\r\n");
        match server.follows {
            None => text.push_str("role:master\r\n"),
            Some(_) => self.replica_lines(who, now, &mut text),
        }
        if server.minimum.is_set() {
            _ = write!(text, "min_slaves_good_slaves:{}\r\n", self.good_replicas(who, now));
        }
        self.lines_of_replicas(who, now, &mut text);
        let second = server.second_lineage.map_or_else(|| "0".repeat(40), id);
        let offset = self.offset(who, now);
        if !server.version.starts_with('2') {
            _ = write!(text, "master_replid:{}\r\nmaster_replid2:{second}\r\n", id(server.lineage));
            let second_offset = server.second_lineage.map_or(-1, |_| server.second_offset as i64 + 1);
            _ = write!(text, "second_repl_offset:{second_offset}\r\n");
        }
        if server.pauses_writes() {
            let state = if server.failing_over.is_some() { "waiting-for-sync" } else { "no-failover" };
            _ = write!(text, "master_failover_state:{state}\r\n");
        }
        _ = write!(text, "master_repl_offset:{offset}\r\n\r\n# Keyspace\r\n");
        if keys.count() > 0 {
            let (count, volatile) = (keys.count(), keys.volatile);
            _ = write!(text, "db0:keys={count},expires={volatile},avg_ttl=0\r\n");
        }
        text
    }

    /// The keys, and the number of changes since the last snapshot.
    pub(super) fn keys_shown(&self, who: Index, now: u64) -> (Keys, u64) {
        let server = &self.servers[who];
        let keys = match server.loading(now) {
            true => Keys::default(),
            false => self.key_counts(who),
        };
        (keys, keys.count().abs_diff(server.saved_keys).max(server.changes))
    }

    /// For how many whole seconds a replica has received nothing; `None` without a link.
    pub(super) fn silent_s(&self, who: Index, now: u64) -> Option<u64> {
        match self.servers[who].replica {
            Replica::Up { stalled, .. } => Some(stalled.map_or(0, |since| (now - since) / 1_000)),
            _ => None,
        }
    }

    fn replica_lines(&self, who: Index, now: u64, text: &mut String) {
        let server = &self.servers[who];
        let Some(primary) = server.follows else { return };
        let up = server.link_up();
        let syncing = server.syncing();
        let offset = self.offset_shown(who, now);
        _ = write!(
            text,
            "role:slave\r\nmaster_host:{}\r\nmaster_port:{}\r\nmaster_link_status:{}\r\nmaster_last_io_seconds_ago:{}\r\n\
             master_sync_in_progress:{}\r\nslave_repl_offset:{offset}\r\n",
            self.host_text(primary),
            primary.port,
            if up { "up" } else { "down" },
            self.silent_s(who, now).map_or(-1, |seconds| seconds as i64),
            u8::from(syncing),
        );
        if !up {
            let down_s = server.disconnected_at.map_or(-1, |lost_at| (now.saturating_sub(lost_at) / 1_000) as i64);
            _ = write!(text, "master_link_down_since_seconds:{down_s}\r\n");
        }
        _ = write!(text, "slave_priority:{}\r\nslave_read_only:1\r\nreplica_announced:1\r\n", server.priority);
    }

    fn lines_of_replicas(&self, who: Index, now: u64, text: &mut String) {
        let linked = self.copies(who).map(|(other, _, state)| {
            let lag_s = self.silent_s(other, now).filter(|_| self.shows_lag).unwrap_or_default();
            (other, state, lag_s)
        });
        // A replica that counts towards `min-replicas-to-write` is listed, even if it has gone.
        let minimum = self.servers[who].minimum;
        let lost = self.servers[who].lost_acks.iter();
        let lost = lost.filter(|(_, at)| minimum.is_set() && now < at + minimum.lease_ms());
        let lost = lost.map(|(other, at)| (*other, "online", (now - at) / 1_000));
        for (count, (other, state, lag_s)) in linked.chain(lost).enumerate() {
            let (ip, port, offset) = (
                self.host_text(self.servers[other].address),
                self.servers[other].address.port,
                self.offset(other, now),
            );
            _ = write!(text, "slave{count}:ip={ip},port={port},state={state},offset={offset},lag={lag_s}\r\n");
        }
    }

    /// Who copies from it, and what INFO calls that.
    pub(crate) fn copies(&self, of: Index) -> impl Iterator<Item = (Index, Replica, &'static str)> {
        let copies = move |(other, server): (Index, &Server)| {
            let (from, state) = match server.replica {
                Replica::Up { from, .. } => (from, "online"),
                Replica::Transfer { from } => (from, "wait_bgsave"),
                Replica::Loading { from, .. } => (from, "send_bulk"),
                Replica::Down => return None,
            };
            let is_listed = server.running && server.keeps.is_none();
            (from == of && other != of && is_listed).then_some((other, server.replica, state))
        };
        self.servers.iter().enumerate().filter_map(copies)
    }
}

fn id(lineage: u32) -> String {
    format!("{lineage:040x}")
}
