//! What an instance does with the requests of an order link, word by word.

use bytes::Bytes;
use cfgserver_model::Address;
use cfgserver_redis::RedisReply;

use super::{Conn, Fleet, Index, named_primary};

impl Fleet {
    /// Carries out the requests of one write, and answers each. The messages of a subscription come first.
    pub(crate) fn execute(&mut self, who: Index, conn: u64, requests: &[Vec<Bytes>], now: u64) -> Vec<RedisReply> {
        let mut answers =
            self.servers[who].conns.get_mut(&conn).map(|conn| std::mem::take(&mut conn.messages)).unwrap_or_default();
        let mut queued: Option<Vec<Vec<String>>> = None;
        let mut spoiled = false;
        for request in requests {
            let words: Vec<String> = request.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect();
            match (words[0].as_str(), &mut queued) {
                ("MULTI", _) => {
                    queued = Some(Vec::new());
                    answers.push(RedisReply::OK);
                }
                ("EXEC", transaction) => {
                    let commands = transaction.take().unwrap_or_default();
                    answers.push(if spoiled {
                        RedisReply::error("EXECABORT Transaction discarded because of previous errors.")
                    } else {
                        RedisReply::Array(commands.iter().map(|words| self.carry_out(who, conn, words, now)).collect())
                    });
                }
                (_, Some(transaction)) => match self.refusal(who, &words, now) {
                    Some(error) => {
                        spoiled = true;
                        answers.push(error);
                    }
                    None => {
                        transaction.push(words);
                        answers.push(RedisReply::Simple("QUEUED".into()));
                    }
                },
                (_, None) => {
                    let refusal = self.refusal(who, &words, now);
                    answers.push(refusal.unwrap_or_else(|| self.carry_out(who, conn, &words, now)));
                }
            }
        }
        answers
    }

    fn refusal(&self, who: Index, words: &[String], now: u64) -> Option<RedisReply> {
        let server = &self.servers[who];
        match words[0].as_str() {
            "CONFIG" if server.no_config_command => Some(RedisReply::error("ERR unknown command 'CONFIG'")),
            "SLAVEOF" | "PING" | "MEMORY" | "PTTL" | "DUMP" | "RESTORE" if server.loading(now) => {
                Some(RedisReply::error("LOADING Redis is loading the dataset in memory"))
            }
            "FAILOVER" if !server.pauses_writes() => Some(RedisReply::error("ERR unknown command 'FAILOVER'")),
            "CLIENT" if words[1] == "PAUSE" && server.no_pause_command => {
                Some(RedisReply::error("NOPERM this user has no permissions to run the 'client|pause' command"))
            }
            _ => None,
        }
    }

    fn carry_out(&mut self, who: Index, conn: u64, words: &[String], now: u64) -> RedisReply {
        let parts: Vec<&str> = words.iter().map(String::as_str).collect();
        match parts.as_slice() {
            ["INFO", "commandstats"] => {
                let server = &self.servers[who];
                let config = if server.version.starts_with('7') { "config|rewrite" } else { "config" };
                let (writes, rewrites, flushes) = (server.changes, server.rewrites, server.flushes);
                RedisReply::bulk(format!(
                    "cmdstat_set:calls={writes},usec=0\r\ncmdstat_{config}:calls={rewrites},usec=0\r\n\
                     cmdstat_flushall:calls={flushes},usec=0\r\n"
                ))
            }
            ["INFO", ..] => RedisReply::bulk(self.info(who, now)),
            ["PING"] => RedisReply::Simple("PONG".into()),
            ["SLAVEOF", ..] if self.servers[who].failing_over.is_some() => {
                RedisReply::error("ERR REPLICAOF not allowed while failing over.")
            }
            ["SLAVEOF", "NO", "ONE"] => {
                self.become_primary(who, now);
                RedisReply::OK
            }
            ["SLAVEOF", host, _] if self.named(host).is_some() => {
                let primary = self.servers[self.named(host).unwrap()].address;
                self.become_replica(who, primary, true, now);
                RedisReply::OK
            }
            ["SLAVEOF", ip, port] => match named_primary(ip, port) {
                Ok(primary) => {
                    self.become_replica(who, primary, true, now);
                    RedisReply::OK
                }
                Err(error) => RedisReply::error(error),
            },
            ["CONFIG", "REWRITE"] => {
                let server = &mut self.servers[who];
                server.was_rewritten_by_others = false;
                if server.rewrite_config() {
                    RedisReply::OK
                } else {
                    RedisReply::error("ERR The server is running without a config file")
                }
            }
            ["CONFIG", "GET", name] => self.setting(who, name),
            ["CONFIG", "SET", "cfgserver-trial", _] => RedisReply::error("ERR Unknown option or number of arguments"),
            ["CONFIG", "SET", "min-slaves-to-write", value] => {
                self.servers[who].minimum.replicas = value.parse().unwrap();
                RedisReply::OK
            }
            ["CONFIG", "SET", "min-slaves-max-lag", value] => {
                self.servers[who].minimum.max_lag_s = value.parse().unwrap();
                RedisReply::OK
            }
            ["CONFIG", "SET", name, value] => {
                let settings = &mut self.servers[who].settings;
                settings.insert((*name).to_owned(), (*value).to_owned());
                self.marks.push("roll-out: a setting changes");
                RedisReply::OK
            }
            ["ACL", ..] if !self.servers[who].has_users() => RedisReply::error("ERR unknown command 'ACL'"),
            ["ACL", "LIST"] => RedisReply::Array(vec![RedisReply::bulk("user default on nopass ~* &* +@all")]),
            ["ACL", "SETUSER", _, "cfgserver-trial"] => RedisReply::error("ERR Error in ACL SETUSER modifier"),
            ["FUNCTION", ..] if !self.servers[who].version.starts_with('7') => {
                RedisReply::error("ERR unknown command 'FUNCTION'")
            }
            ["FUNCTION", "LIST", "WITHCODE"] => RedisReply::Array(Vec::new()),
            ["CLIENT", "ID"] => RedisReply::Integer(conn as i64),
            ["CLIENT", "PAUSE", ms, "WRITE"] => {
                let ms: u64 = ms.parse().unwrap();
                let server = &mut self.servers[who];
                server.paused_until = server.paused_until.max(now + ms);
                RedisReply::OK
            }
            ["CLIENT", "UNPAUSE"] => {
                self.servers[who].paused_until = 0;
                RedisReply::OK
            }
            ["FAILOVER", "TO", ip, port, "TIMEOUT", ms] => match Address::parse(ip, port) {
                Ok(target) => self.fail_over(who, target, ms.parse().unwrap(), now),
                Err(_) => RedisReply::error("ERR FAILOVER target HOST and PORT is not a replica."),
            },
            ["FAILOVER", "ABORT"] => match self.servers[who].failing_over.take() {
                Some(_) => RedisReply::OK,
                None => RedisReply::error("ERR No failover in progress."),
            },
            ["CLIENT", "LIST"] => RedisReply::bulk(self.client_list(who)),
            ["CLIENT", "SETNAME", name] => {
                if let Some(conn) = self.servers[who].conns.get_mut(&conn) {
                    conn.name = Some((*name).to_owned());
                }
                RedisReply::OK
            }
            ["CLIENT", "KILL", "ID", id] => {
                let id: u64 = id.parse().unwrap();
                self.close(who, |other, _| other == id);
                self.marks.push("order link: closes those of the past");
                RedisReply::Integer(1)
            }
            ["CLIENT", "KILL", "TYPE", kind] => {
                let type_of = |other: &Conn| if other.is_subscribed { "pubsub" } else { "normal" };
                self.close(who, |id, other| id != conn && type_of(other) == *kind);
                RedisReply::Integer(1)
            }
            _ => {
                self.key_command(who, conn, &parts, now).unwrap_or_else(|| panic!("the model does not know {parts:?}"))
            }
        }
    }

    /// CONFIG GET of one name.
    /// The reply to a probe's `CONFIG GET`.
    pub(crate) fn config_get(&self, who: Index, name: &str) -> RedisReply {
        let refusal = self.refusal(who, &["CONFIG".to_owned()], self.now);
        refusal.unwrap_or_else(|| self.setting(who, name))
    }

    fn setting(&self, who: Index, name: &str) -> RedisReply {
        let server = &self.servers[who];
        let appends = if server.appends { "yes" } else { "no" };
        let default = match name {
            "save" if server.saves => "3600 1",
            "save" => "",
            "appendonly" => appends,
            "appendfsync" => "everysec",
            "no-appendfsync-on-rewrite" => "no",
            "dir" => &server.files.dir,
            "maxmemory" | "timeout" => "0",
            "min-slaves-to-write" => &server.minimum.replicas.to_string(),
            "min-slaves-max-lag" => &server.minimum.max_lag_s.to_string(),
            "repl-backlog-size" => "1073741824",
            "repl-backlog-ttl" => "3600",
            "slave-serve-stale-data" => "yes",
            "databases" => "16",
            "requirepass" | "masterauth" | "masteruser" | "aclfile" => "",
            // All speak both, whatever their group uses at the moment.
            "tls-port" | "tls-replication" => {
                return RedisReply::error("NOPERM this user has no permissions to access this setting");
            }
            "slave-priority" => &server.priority.to_string(),
            _ => return RedisReply::Array(Vec::new()),
        };
        let value = server.settings.get(name).map_or(default, String::as_str);
        RedisReply::Array(vec![RedisReply::bulk(name), RedisReply::bulk(value)])
    }

    fn close(&mut self, who: Index, which: impl Fn(u64, &Conn) -> bool) {
        let server = &mut self.servers[who];
        let closing: Vec<u64> = server.conns.iter().filter(|(id, conn)| which(**id, conn)).map(|(id, _)| *id).collect();
        for id in closing {
            if let Some(conn) = server.conns.remove(&id) {
                self.ended.push((who, id, conn.owner));
            }
        }
    }

    fn client_list(&self, who: Index) -> String {
        let mut text = String::new();
        let server = &self.servers[who];
        for (id, conn) in &server.conns {
            let probe = || format!("cfgserver-{:08}-probe", conn.owner.node);
            let name = conn.name.clone().unwrap_or_else(probe);
            text.push_str(&format!("id={id} addr=10.9.9.9:1 name={name} age=1 cmd=info\n"));
        }
        text
    }
}
