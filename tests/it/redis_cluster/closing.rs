//! `close`: slots that another program has left open, in each state.

use super::{NAME, Server, Shards, atomic_programs, expect, wait_finding, wait_well, watcher, with_each_release};

const CLOSE: [&str; 4] = ["redis-cluster", "close", NAME, "--yes"];

/// A slot of the first shard with ten keys, which goes to the second one.
struct Slot<'a> {
    tag: String,
    number: String,
    from: &'a Server,
    to: &'a Server,
}

impl<'a> Slot<'a> {
    fn all(shards: &'a Shards) -> impl Iterator<Item = Self> {
        let (from, to) = (&shards.servers[0], &shards.servers[2]);
        let tags = (0..).map(|number| format!("{{{number}}}"));
        tags.filter(|tag| from.slot_of(tag) <= shards.slots[0].1).map(move |tag| {
            from.fill(&tag, 10, 3);
            let number = from.slot_of(&tag).to_string();
            Self { tag, number, from, to }
        })
    }

    fn set(&self, at: &Server, words: &[&str]) {
        at.call(&[&["CLUSTER", "SETSLOT", &self.number], words].concat());
    }

    /// Opens it, and moves so many keys.
    fn open(&self, keys: usize) {
        self.set(self.to, &["IMPORTING", &self.from.id()]);
        self.set(self.from, &["MIGRATING", &self.to.id()]);
        (1..=keys).for_each(|key| self.migrate(key, &[]));
    }

    fn migrate(&self, key: usize, options: &[&str]) {
        let (ip, port) = (self.to.address.ip().to_string(), self.to.address.port().to_string());
        let key = format!("{}{key}", self.tag);
        self.from.call(&[&["MIGRATE", &ip, &port, &key, "0", "5000"], options].concat());
    }

    /// Replaces a key with a collection that is too large for a listpack.
    fn make_large(&self, key: usize, command: &str) {
        let key = format!("{}{key}", self.tag);
        let members = Vec::from_iter((0..2_000).map(|number| format!("m{number}")));
        let words = [command, &key].into_iter().chain(members.iter().map(String::as_str));
        self.from.call(&["DEL", &key]);
        self.from.call(&Vec::from_iter(words));
    }

    fn keys(&self) -> [usize; 2] {
        [self.from, self.to].map(|server| server.number(&["CLUSTER", "COUNTKEYSINSLOT", &self.number]))
    }
}

#[test]
fn slots_are_closed_wherever_a_migration_has_stopped() {
    type Leave = fn(&Slot<'_>);
    let cases: [(&str, Leave, [usize; 2]); 9] = [
        ("only imported", |slot| slot.set(slot.to, &["IMPORTING", &slot.from.id()]), [10, 0]),
        ("only given", |slot| slot.set(slot.from, &["MIGRATING", &slot.to.id()]), [10, 0]),
        ("half way", |slot| slot.open(4), [0, 10]),
        ("all keys have moved", |slot| slot.open(10), [0, 10]),
        ("the owner has lost its mark", |slot| (slot.open(4), slot.set(slot.from, &["STABLE"])).1, [0, 10]),
        ("the taker has lost its mark", |slot| (slot.open(4), slot.set(slot.to, &["STABLE"])).1, [0, 10]),
        ("the owner was told first", |slot| (slot.open(10), slot.set(slot.from, &["NODE", &slot.to.id()])).1, [0, 10]),
        ("a key is on both, with one value", |slot| (slot.open(4), slot.migrate(5, &["COPY"])).1, [0, 10]),
        (
            "a large hash and a large set are on both, stored in different orders",
            |slot| {
                slot.make_large(5, "HSET");
                slot.make_large(6, "SADD");
                slot.open(4);
                [5, 6].into_iter().for_each(|key| slot.migrate(key, &["COPY"]));
            },
            [0, 10],
        ),
    ];
    with_each_release(|lab, program| {
        let shards = Shards::start(lab, program, Shards::THREE, &["cluster-require-full-coverage no"]);
        let node = watcher(lab, &shards, "");
        expect(&node, &CLOSE, 0, "no slot is open");
        let slots = Vec::from_iter(Slot::all(&shards).take(cases.len()).zip(cases));
        slots.iter().for_each(|(slot, (_, leave, _))| leave(slot));
        let half_way = format!("slot {}: ", slots[2].0.number);
        expect(&node, &["redis-cluster", "close", NAME, "--check"], 2, &half_way);
        expect(&node, &CLOSE, 0, "the slots are closed");
        shards.wait_closed(10 * cases.len());
        for (slot, (name, _, keys)) in slots {
            // Newer releases do not count keys that are hidden, so the slot has to go on.
            let goes_on = name == "only given" && atomic_programs().contains(program);
            assert_eq!(slot.keys(), if goes_on { [0, 10] } else { keys }, "{name}");
        }
    });
}

#[test]
fn a_slot_with_a_key_too_large_to_move_is_closed_at_its_owner() {
    with_each_release(|lab, program| {
        let shards = Shards::start(lab, program, Shards::THREE, &[]);
        let (node, slot) = (watcher(lab, &shards, ""), Slot::all(&shards).next().unwrap());
        slot.from.call(&["SETRANGE", &format!("{}large", slot.tag), &(24 << 20).to_string(), "x"]);
        slot.open(4);
        expect(&node, &CLOSE, 0, "the slots are closed");
        assert_eq!(slot.keys(), [11, 0]);
        wait_well(&node, 6);
    });
}

#[test]
fn a_person_decides_between_two_values_of_a_key() {
    with_each_release(|lab, program| {
        let shards = Shards::start(lab, program, Shards::THREE, &[]);
        let node = watcher(lab, &shards, "");
        for (slot, (kept, value)) in Slot::all(&shards).take(2).zip([(0, "new"), (2, "vvv")]) {
            let key = format!("{}5", slot.tag);
            slot.open(4);
            slot.migrate(5, &["COPY"]);
            slot.from.call(&["SET", &key, "new"]);
            let said = expect(&node, &CLOSE, 1, "exists on two nodes with different values");
            assert!(said.contains("(string of ") && said.contains("\"new\"") && said.contains("\"vvv\""), "{said}");
            assert_eq!(slot.keys(), [1, 10], "the other keys have moved");
            wait_finding(&node, "cluster-change-given-up", &slot.number);
            let keep = |server: usize| shards.servers[server].name();
            expect(&node, &[&CLOSE[..], &["--keep", &keep(4)]].concat(), 1, "has none of the keys");
            expect(&node, &[&CLOSE[..], &["--keep", &keep(kept)]].concat(), 0, "the slots are closed");
            assert_eq!((slot.keys(), slot.to.call(&["GET", &key]).text()), ([0, 10], value));
        }
    });
}
