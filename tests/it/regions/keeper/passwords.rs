//! A keeper follows a rotation of its group's password, towards the instances and towards the replicas.

use cfgserver_test_support::{Client, FAILOVER, Lab, Node, Redis, SOON, Value, wait_until};

use super::{EAST, Fleet, GROUP, Keeper, WEST};

pub(super) const FIRST: &str = "the first one";
pub(super) const SECOND: &str = "the \"second\" one";

/// Sends one request on a new connection. An empty password stands for none.
#[track_caller]
pub(super) fn call(redis: &Redis, password: &str, words: &[&str]) -> Value {
    let mut client = Client::connect(redis.port).unwrap();
    if !password.is_empty() {
        let login = client.call(&["AUTH", "default", password]);
        assert!(login.is_ok(), "{}: {login}", redis.port);
    }
    let reply = client.call(words);
    assert!(!reply.is_error(), "{words:?}: {reply}");
    reply
}

pub(super) fn info(redis: &Redis, password: &str, name: &str) -> String {
    call(redis, password, &["INFO"]).info(name).unwrap_or_default().to_owned()
}

/// Returns how many full resyncs these instances have served.
pub(super) fn full_resyncs<'a>(instances: impl IntoIterator<Item = &'a Redis>, password: &str) -> u64 {
    instances.into_iter().map(|redis| info(redis, password, "sync_full").parse::<u64>().unwrap()).sum()
}

#[track_caller]
pub(super) fn set_password(lab: &Lab, node: &Node, owner: &str, password: &str) {
    let (code, text) = node.run(&["password", "set", owner, "--file", &lab.secret("new.password", password)]);
    assert_eq!(code, 0, "{text}");
}

#[track_caller]
pub(super) fn drop_old_and_reconnect(node: &Node, owner: &str) {
    let (code, text) = node.run(&["password", "drop-old", owner, "--reconnect"]);
    assert!(code == 0 && text.contains("Dropped"), "{text}");
}

/// A group whose replicas in the west get their data through a keeper.
struct Kept {
    fleet: Fleet,
    keeper: Keeper,
    /// The password of the test's own requests.
    password: &'static str,
}

impl Kept {
    fn start(lab: &Lab, fleet: Fleet) -> Self {
        let keeper = Keeper::start(lab, &fleet.node, EAST);
        let kept = Self { fleet, keeper, password: "" };
        kept.expect_write_through_keeper("before");
        kept
    }

    fn full_resyncs(&self) -> u64 {
        full_resyncs(self.fleet.east.iter().chain(&self.fleet.west), self.password)
    }

    fn expect_write_through_keeper(&self, value: &str) {
        let follows_keeper = |redis: &Redis| {
            let info = call(redis, self.password, &["INFO"]);
            info.info("master_port") == Some(&self.keeper.port.to_string())
                && info.info("master_link_status") == Some("up")
        };
        wait_until("the west replicates from the keeper", FAILOVER, || self.fleet.west.iter().any(follows_keeper));
        call(&self.fleet.east[0], self.password, &["SET", "k", value]);
        let has_write = |redis: &Redis| call(redis, self.password, &["GET", "k"]).text() == value;
        wait_until(&format!("the west has the write \"{value}\""), FAILOVER, || self.fleet.west.iter().all(has_write));
    }

    /// Closes the replication links, which `--reconnect` leaves open, so that the keeper and the replicas log in again.
    fn close_replication_links(&self) {
        for redis in self.fleet.east.iter().chain(&self.fleet.west) {
            for kind in ["replica", "master"] {
                call(redis, self.password, &["CLIENT", "KILL", "TYPE", kind]);
            }
        }
    }

    /// Returns the PSYNC arguments of a replica that has everything.
    fn position(&self) -> [String; 2] {
        ["master_replid", "master_repl_offset"].map(|name| info(&self.fleet.east[0], self.password, name))
    }

    /// Returns the keeper's reply to a replica in the west that has this `masterauth`.
    fn psync(&self, password: &str, [id, offset]: &[String; 2]) -> String {
        let address = format!("{EAST}:{}", self.keeper.port).parse().unwrap();
        let mut client = Client::reach(address, SOON).unwrap();
        if !password.is_empty() {
            client.call(&["AUTH", password]);
        }
        client.call(&["REPLCONF", "listening-port", &self.fleet.west[0].port.to_string()]);
        client.call(&["REPLCONF", "ip-address", WEST]);
        client.call(&["PSYNC", id, offset]).to_string()
    }

    fn wait_until_served(&self, password: &str) {
        let is_served = || self.psync(password, &self.position()).contains("CONTINUE");
        wait_until(&format!("the keeper serves a replica with \"{password}\""), SOON, is_served);
    }

    /// Gives the open group its first password, and then replaces that.
    fn rotate_twice(&mut self, lab: &Lab) {
        let resyncs = self.full_resyncs();
        for new in [FIRST, SECOND] {
            let old = self.password;
            set_password(lab, &self.fleet.node, GROUP, new);
            self.close_replication_links();
            self.expect_write_through_keeper("both are valid");
            self.wait_until_served(old);

            drop_old_and_reconnect(&self.fleet.node, GROUP);
            self.password = new;
            self.close_replication_links();
            self.expect_write_through_keeper("the old one is dropped");
            self.wait_until_served(new);
            // The keeper does not wait long for the verdict of a slow instance.
            wait_until(&format!("the keeper refuses a replica with \"{old}\""), SOON, || {
                let reply = self.psync(old, &self.position());
                reply.contains("WRONGPASS") || reply.contains("NOAUTH")
            });
        }
        self.keeper.kill();
        self.keeper.restart();
        self.expect_write_through_keeper("the keeper has restarted");
        assert_eq!(self.full_resyncs(), resyncs);
    }
}

fn open_fleet(lab: &Lab) -> Fleet {
    Fleet::start(lab, "redis-server".as_ref())
}

#[test]
fn a_rotation_costs_no_full_resync_and_the_keeper_refuses_the_dropped_password() {
    let Some(lab) = Lab::open() else { return };
    Kept::start(&lab, open_fleet(&lab)).rotate_twice(&lab);
}

/// The keeper's own login stays the same, so only the instances can tell it of the rotation.
#[test]
fn the_keeper_refuses_a_dropped_password_of_another_user_than_its_own() {
    let Some(lab) = Lab::open() else { return };
    let fleet = open_fleet(&lab);
    for redis in fleet.east.iter().chain(&fleet.west) {
        assert!(redis.call(&["ACL", "SETUSER", "nodes", "on", ">of the nodes", "~*", "&*", "+@all"]).is_ok());
    }
    let reply = fleet.node.call(&["SENTINEL", "SET", GROUP, "auth-user", "nodes", "auth-pass", "of the nodes"]);
    assert!(reply.is_ok(), "{reply}");
    Kept::start(&lab, fleet).rotate_twice(&lab);
}

#[test]
fn a_password_that_was_valid_is_served_while_no_instance_can_check_it() {
    let Some(lab) = Lab::open() else { return };
    let fleet = open_fleet(&lab);
    set_password(&lab, &fleet.node, GROUP, FIRST);
    drop_old_and_reconnect(&fleet.node, GROUP);
    let keeper = Keeper::start(&lab, &fleet.node, EAST);
    let mut kept = Kept { fleet, keeper, password: FIRST };
    kept.expect_write_through_keeper("before");
    let position = kept.position();
    wait_until("the keeper has that position", SOON, || kept.psync(FIRST, &position).contains("CONTINUE"));

    kept.fleet.node.freeze();
    kept.fleet.east.iter_mut().for_each(Redis::freeze);
    let [valid, wrong] = [FIRST, SECOND].map(|password| kept.psync(password, &position));
    assert!(valid.contains("CONTINUE"), "{valid}");
    assert!(wrong.contains("no instance of the group can check the password"), "{wrong}");
}
