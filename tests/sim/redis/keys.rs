//! Single keys, for which writers wait: what each instance has of them follows from its history. Also the commands that read, change
//! and track them.

use cfgserver_redis::RedisReply;

use super::{Fleet, Index};
use crate::pool::KEYS;

/// Bytes of a write of one key.
const WRITE_BYTES: u64 = 50;
/// `SCAN` looks at so many keys, whatever its count, so that the few keys of a pool need several calls.
const SCANNED_AT_ONCE: usize = 5;
/// The first byte of a dump is its type: a string.
const DUMP_TYPE: char = '\0';
const INVALIDATIONS: &str = "__redis__:invalidate";
const READ_ONLY: &str = "READONLY You can't write against a read only replica.";

/// A write of one key, at its place in the stream.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyWrite {
    lineage: u32,
    offset: u64,
    /// `None`: the key was deleted.
    value: Option<u64>,
}

impl Fleet {
    /// A client writes a key, or deletes it; false if the instance refuses.
    pub(crate) fn write_key(&mut self, who: Index, key: usize, value: Option<u64>, now: u64) -> bool {
        if !self.write(who, WRITE_BYTES, now) {
            return false;
        }
        self.record_key(who, key, value, now);
        self.invalidate(who, &RedisReply::Array(vec![RedisReply::bulk(KEYS[key])]));
        true
    }

    /// `FLUSHALL`, including the single keys; false if the instance refuses.
    pub(crate) fn flush_keys(&mut self, who: Index, now: u64) -> bool {
        if !self.flush(who, now) {
            return false;
        }
        (0..KEYS.len()).for_each(|key| self.record_key(who, key, None, now));
        self.servers[who].flushes += 1;
        self.invalidate(who, &RedisReply::Null);
        true
    }

    fn record_key(&mut self, who: Index, key: usize, value: Option<u64>, now: u64) {
        let (lineage, offset) = (self.servers[who].lineage, self.offset(who, now));
        self.key_writes[key].push(KeyWrite { lineage, offset, value });
    }

    /// Tells the connections that track keys of a change.
    fn invalidate(&mut self, who: Index, keys: &RedisReply) {
        for conn in self.servers[who].conns.values_mut().filter(|conn| conn.is_tracking && conn.is_subscribed) {
            let message = vec![RedisReply::bulk("message"), RedisReply::bulk(INVALIDATIONS), keys.clone()];
            conn.messages.push(RedisReply::Array(message));
        }
    }

    /// What an instance has of a key.
    pub(crate) fn value(&self, who: Index, key: usize) -> Option<u64> {
        let end = (self.servers[who].lineage, self.offset(who, self.now));
        let has = |write: &&KeyWrite| self.holds(end, (write.lineage, write.offset));
        self.key_writes[key].iter().rev().find(has)?.value
    }

    /// Carries out a command about keys; `None` for any other command.
    pub(super) fn key_command(&mut self, who: Index, conn: u64, words: &[&str], now: u64) -> Option<RedisReply> {
        let number = |name: &str| KEYS.iter().position(|key| *key == name);
        let value = |name: &str| self.value(who, number(name)?);
        Some(match words {
            ["SELECT", _] => RedisReply::OK,
            ["SCAN", cursor, "COUNT", _] => self.scan(who, cursor.parse().unwrap()),
            ["MEMORY", "USAGE", key] => value(key).map_or(RedisReply::Null, |_| RedisReply::Integer(56)),
            ["PTTL", key] => RedisReply::Integer(value(key).map_or(-2, |_| -1)),
            ["DUMP", key] => {
                value(key).map_or(RedisReply::Null, |value| RedisReply::bulk(format!("{DUMP_TYPE}{value}")))
            }
            ["RESTORE", _, "0", "-"] => RedisReply::error("ERR DUMP payload version or checksum are wrong"),
            ["RESTORE", key, "0", dump, "REPLACE"] => {
                let value = dump.strip_prefix(DUMP_TYPE).unwrap().parse().unwrap();
                let is_written = self.write_key(who, number(key).unwrap(), Some(value), now);
                if is_written { RedisReply::OK } else { RedisReply::error(READ_ONLY) }
            }
            ["UNLINK", keys @ ..] => self.unlink(who, keys, now),
            ["CLIENT", "TRACKING", "OFF"] => RedisReply::OK,
            ["CLIENT", "TRACKING", "ON", "REDIRECT", id, "BCAST"] if id.parse() == Ok(conn) => {
                self.servers[who].conns.get_mut(&conn).unwrap().is_tracking = true;
                RedisReply::OK
            }
            ["SUBSCRIBE", INVALIDATIONS] => {
                self.servers[who].conns.get_mut(&conn).unwrap().is_subscribed = true;
                let channel = RedisReply::bulk(INVALIDATIONS);
                RedisReply::Array(vec![RedisReply::bulk("subscribe"), channel, RedisReply::Integer(1)])
            }
            _ => return None,
        })
    }

    fn scan(&self, who: Index, cursor: usize) -> RedisReply {
        let present = (cursor..KEYS.len()).filter(|key| self.value(who, *key).is_some());
        let (found, later): (Vec<usize>, Vec<usize>) = present.partition(|key| *key < cursor + SCANNED_AT_ONCE);
        let next = if later.is_empty() { 0 } else { cursor + SCANNED_AT_ONCE };
        let keys = found.into_iter().map(|key| RedisReply::bulk(KEYS[key])).collect();
        RedisReply::Array(vec![RedisReply::bulk(next.to_string()), RedisReply::Array(keys)])
    }

    fn unlink(&mut self, who: Index, keys: &[&str], now: u64) -> RedisReply {
        let wanted = (0..KEYS.len()).filter(|key| keys.contains(&KEYS[*key]));
        let wanted: Vec<usize> = wanted.filter(|key| self.value(who, *key).is_some()).collect();
        for key in &wanted {
            if !self.write_key(who, *key, None, now) {
                return RedisReply::error(READ_ONLY);
            }
            self.deleted.push(*key);
        }
        RedisReply::Integer(wanted.len() as i64)
    }
}
