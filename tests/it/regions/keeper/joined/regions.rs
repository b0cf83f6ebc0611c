//! Two regions with a pool of one server and a keeper in each, and one node.

use std::path::{Path, PathBuf};

use cfgserver_test_support::{
    FAILOVER, Lab, Node, Redis, Value, cfgserver, contents, differences, now, shown, wait_until,
};

use super::super::Keeper;
use crate::tools::status::{EAST, WEST};

pub(super) const BJ: usize = 0;
pub(super) const NJ: usize = 1;
const HOSTS: [&str; 2] = [EAST, WEST];
const POOLS: [&str; 2] = ["carts-bj", "carts-nj"];

pub(super) struct Regions {
    pub(super) keepers: [Keeper; 2],
    pub(super) node: Node,
    /// The first one is the primary.
    pub(super) instances: [Vec<Redis>; 2],
    folder: PathBuf,
}

impl Regions {
    /// Both pools are managed, and not joined.
    pub(super) fn start(lab: &Lab, server: &Path, instances: usize) -> Self {
        Self::start_with(lab, server, instances, "")
    }

    /// The same with one more line in each `redis.conf`.
    pub(super) fn start_with(lab: &Lab, server: &Path, instances: usize, option: &str) -> Self {
        let instances = HOSTS.map(|host| {
            let own = [format!("bind 127.0.0.1 {host}"), format!("replica-announce-ip {host}")];
            let start = |more: &str| {
                let lines = [&own[0], &own[1], "appendonly no", "repl-backlog-size 64mb", option, more];
                Redis::start_program(lab, server, &lines)
            };
            let mut all = vec![start("")];
            let follow = format!("replicaof {host} {}", all[0].port);
            all.extend((1..instances).map(|_| start(&follow)));
            all
        });
        let node = Node::alone(lab);
        let keepers = HOSTS.map(|host| Keeper::start(lab, &node, host));
        let folder = lab.folder().to_owned();
        let regions = Self { keepers, node, instances, folder };
        regions.node.apply_fleet(&regions.file(false));
        wait_until("both keepers are heard", FAILOVER, || {
            let list = regions.node.call(&["CFG", "KEEPER", "LIST"]);
            list.text().matches("\"address\"").count() == 2
        });
        regions
    }

    pub(super) fn joined(lab: &Lab, server: &Path, instances: usize) -> Self {
        let regions = Self::start(lab, server, instances);
        regions.join();
        regions
    }

    pub(super) fn join(&self) {
        self.node.apply_fleet(&self.file(true));
    }

    pub(super) fn group(side: usize) -> String {
        format!("{}-s1", POOLS[side])
    }

    /// Shortens the wait for a primary that has more data than its replica.
    pub(super) fn accept_loss_soon(&self, side: usize) {
        let words = ["SENTINEL", "SET", &Self::group(side), "accept-loss-after-milliseconds", "1000"];
        assert!(self.node.call(&words).is_ok());
    }

    pub(super) fn file(&self, is_joined: bool) -> String {
        let mut text = format!(
            "[zones]\ne = \"{EAST}/32\"\nw = \"{WEST}/32\"\n[regions]\nbj = [\"e\"]\nnj = [\"w\"]\n\
             [defaults]\ndown-after-milliseconds = 4000\n"
        );
        for side in [BJ, NJ] {
            let instances =
                Vec::from_iter(self.instances[side].iter().map(|one| format!("{}:{}", HOSTS[side], one.port)));
            text += &format!("[pools.{}]\nservers = [{{ name = \"s1\", instances = {instances:?} }}]\n", POOLS[side]);
        }
        if is_joined {
            text += &format!("[joined.carts]\npools = {POOLS:?}\n");
        }
        text
    }

    /// Returns the path.
    pub(super) fn save(&self, text: &str) -> String {
        let path = self.folder.join("joined.toml");
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    pub(super) fn run(&self, words: &[&str]) -> (i32, String) {
        let node = format!("127.0.0.1:{}", self.node.port);
        shown(&cfgserver().args(words).args(["--node", &node]).output().unwrap())
    }

    #[track_caller]
    pub(super) fn expect(&self, words: &[&str], code: i32, part: &str) {
        let (found, text) = self.run(words);
        assert!(found == code && text.contains(part), "{words:?}: {found}: {text}");
    }

    pub(super) fn row(&self) -> serde_json::Value {
        let status = self.node.call(&["CFG", "JOINED"]);
        serde_json::from_str::<serde_json::Value>(status.text()).unwrap_or_default()["joined"][0].clone()
    }

    pub(super) fn primary(&self, side: usize) -> &Redis {
        &self.instances[side][0]
    }

    #[track_caller]
    pub(super) fn call(&self, side: usize, words: &[&str]) -> Value {
        let reply = self.primary(side).call(words);
        assert!(!reply.is_error(), "{reply}");
        reply
    }

    /// Empty if there is no such key.
    pub(super) fn get(&self, side: usize, key: &str) -> String {
        self.call(side, &["GET", key]).text().to_owned()
    }

    pub(super) fn fill(&self, side: usize, prefix: &str, keys: usize) {
        let script = "for number = 1, ARGV[2] do redis.call('SET', ARGV[1] .. number, number) end";
        self.call(side, &["EVAL", script, "0", prefix, &keys.to_string()]);
    }

    /// Whether a side's keeper has this text on its disk.
    pub(super) fn has_stored(&self, side: usize, text: &str) -> bool {
        let folder = self.keepers[side].folder.join(format!("data/{}-s1", POOLS[side]));
        let segments = std::fs::read_dir(folder).into_iter().flatten();
        let mut saved = segments.filter_map(|segment| std::fs::read(segment.ok()?.path()).ok());
        saved.any(|bytes| String::from_utf8_lossy(&bytes).contains(text))
    }

    pub(super) fn wait_for_failover(&mut self, side: usize) {
        self.instances[side].swap(0, 1);
        wait_until("the replica is the primary", FAILOVER, || {
            self.node.primary_of(&Self::group(side)) == self.primary(side).port
        });
    }

    /// Upgrades a side's replica, and makes it the primary.
    pub(super) fn upgrade(&mut self, side: usize, server: &Path) {
        self.instances[side][1].upgrade(server);
        wait_until("the upgraded replica is in sync", FAILOVER, || {
            self.instances[side][1].follows(self.primary(side).port)
        });
        wait_until("the upgraded replica takes over", FAILOVER, || {
            !self.node.call(&["SENTINEL", "FAILOVER", &Self::group(side)]).is_error()
        });
        self.wait_for_failover(side);
    }

    /// A relay that hears no node stops, and keepers go on with their own regions: as when the link is cut.
    pub(super) fn cut(&mut self) {
        let log = |keeper: &Keeper| std::fs::read_to_string(keeper.folder.join("log")).unwrap();
        let stops = || {
            let logs = self.keepers.each_ref().map(log).concat();
            logs.matches("the keeper hears no node").count()
        };
        let before = stops();
        self.node.freeze();
        wait_until("the relay has stopped", FAILOVER, || stops() > before);
    }

    pub(super) fn mend(&mut self) {
        self.node.thaw();
        self.wait_running();
    }

    pub(super) fn wait_running(&self) {
        let key = format!("probe {:?}", now());
        self.call(BJ, &["SET", &key, "1"]);
        wait_until("a write crosses", FAILOVER, || self.get(NJ, &key) == "1");
        self.call(BJ, &["DEL", &key]);
        // Until then, a resync can copy the key back to bj, and both regions would be equal with it.
        wait_until("its deletion crosses", FAILOVER, || self.get(NJ, &key).is_empty());
    }

    /// Waits until both primaries have the same; returns the number of keys.
    #[track_caller]
    pub(super) fn wait_equal(&self) -> usize {
        let began = now();
        loop {
            let row = self.row();
            let [bj, nj] = [BJ, NJ].map(|side| contents(&mut self.primary(side).client().unwrap()).unwrap());
            let mut differing = differences(&bj, &nj);
            if differing.is_empty() && row["running"] == 1 && row["filling"] == 0 && row["unsettled"] == row["held"] {
                return bj.len();
            }
            differing.truncate(10);
            assert!(now() - began < FAILOVER, "{differing:#?}\n{row}");
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
    }
}
