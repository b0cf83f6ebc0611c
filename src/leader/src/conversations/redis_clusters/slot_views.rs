//! Queries all primaries for their view of a set of slots, and compares keys that exist on two
//! nodes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cfgserver_model::replies::{parse_cluster_info, parse_cluster_nodes, reply_as_u64};
use cfgserver_model::resp::Reply;
use cfgserver_model::text::{BYTES_SHOWN, quoted_bytes};
use cfgserver_model::text::{count, data_size, format_duration};
use cfgserver_model::{
    Address, ClusterNodeId, ClusterNodeReport, ClusterView, Instant, RedisClusterSnapshot, ServerRelease, SlotMark,
    Slots,
};
use cfgserver_redis_cluster::{NodeSlotView, SlotFindings, eventual_owner, primary_for, unsettled_slots};

use super::calls::{Database, SlotClient, SlotJobError, command_with_args, refusal, refused};
use super::key_counts::{KeyCounts, SlotPart, count_keys_and_ask, key_names};
use super::sizes::KEYS_OF_SLOT;
use crate::conversations::all;

/// Maximum number of slots that are open (migrating) at a time.
pub(super) const SLOTS_AT_ONCE: u64 = 256;
/// Size limit for comparing two copies of a key. Larger copies are not read, and count as
/// different.
const COMPARED_BYTES_MAX: u64 = 4 << 20;
/// Maximum number of slots that `close` lists. The next two constants limit the keys listed and the
/// bytes shown of a key or value.
const SLOTS_LISTED: usize = 20;
const KEYS_LISTED: usize = 50;

/// The nodes that report themselves as primaries, including those without slots. [`NodeSlotView`] refers
/// to them by their index here.
pub(super) struct Primaries<'a> {
    picture: &'a RedisClusterSnapshot,
    pub(super) nodes: Vec<(Address, &'a ClusterNodeReport)>,
}

/// Every primary's view of a set of slots at one point in time.
pub(super) struct SlotViews {
    pub(super) at: Instant,
    pub(super) slots: Vec<(u16, Vec<NodeSlotView>)>,
    /// The key counts of each primary, by database.
    pub(super) counts: Vec<KeyCounts>,
    /// Whether all primaries have the same `cluster_current_epoch`, so that an epoch bumped by one
    /// of them is the highest.
    pub(super) share_epoch: bool,
}

impl<'a> Primaries<'a> {
    pub(super) fn of(picture: &'a RedisClusterSnapshot) -> Self {
        let nodes = picture.reachable_nodes().filter(|(_, its)| its.view.own.primary.is_none());
        let nodes = nodes.map(|(node, answers)| (node.address, answers)).collect();
        Self { picture, nodes }
    }

    pub(super) fn place(&self, id: &ClusterNodeId) -> Option<usize> {
        self.nodes.iter().position(|(_, answers)| answers.view.id == *id)
    }

    /// Returns the index of the primary of a node's shard.
    pub(super) fn place_for(&self, id: &ClusterNodeId) -> Option<usize> {
        self.place(primary_for(self.picture, id)?.0)
    }

    pub(super) async fn ask(&self, calls: SlotClient<'_>, slots: &Slots) -> Result<SlotViews, SlotJobError> {
        let at = calls.context.now();
        let asked = (0..self.nodes.len()).map(|place| async move { (place, self.ask_one(calls, place, slots).await) });
        let asked: BTreeMap<usize, _> = all(asked).await;
        let asked: Vec<(KeyCounts, u64, ClusterView)> = asked.into_values().collect::<Result<_, SlotJobError>>()?;
        let one = |slot: u16| {
            let nodes = asked.iter().zip(&self.nodes);
            let nodes = nodes.map(|((counts, _, view), (_, its))| {
                self.slot_at(view, slot, counts.of_slot(slot), &its.instance_info.release)
            });
            (slot, nodes.collect())
        };
        Ok(SlotViews {
            at,
            slots: slots.iter().map(one).collect(),
            share_epoch: asked.windows(2).all(|pair| pair[0].1 == pair[1].1),
            counts: asked.into_iter().map(|(counts, ..)| counts).collect(),
        })
    }

    async fn ask_one(
        &self,
        calls: SlotClient<'_>,
        place: usize,
        slots: &Slots,
    ) -> Result<(KeyCounts, u64, ClusterView), SlotJobError> {
        let (address, known) = self.nodes[place];
        // Read the view after the key counts, to detect a node that was demoted while it was counted.
        let requests = ["CLUSTER INFO", "CLUSTER NODES"].map(|command| command_with_args(command, []));
        let (counts, replies) = count_keys_and_ask(calls, address, slots, &requests).await?;
        let read = || {
            let [info, view] = replies.as_slice() else {
                return None;
            };
            let epoch = parse_cluster_info(info.as_text()?)?.current_epoch;
            Some((epoch, parse_cluster_nodes(view.as_text()?).ok()?))
        };
        let why = || replies.iter().find_map(refusal).unwrap_or("invalid reply");
        let (epoch, view) = read().ok_or_else(|| refused(address, "CLUSTER", why()))?;
        // A slot owner that was not queried may hold keys. A dead owner of other slots is exempt: whether it blocks the
        // work was decided before the job.
        let is_lost = |id, owned: &Slots| {
            let is_down = self.picture.nodes.get(id).is_some_and(|node| node.down_ms().is_some());
            is_down && owned.intersection(slots).is_empty()
        };
        let has_stranger = view.lines().any(|(id, line)| {
            !line.slots.is_empty()
                && self.place(id).is_none()
                && self.place_for(id).is_none()
                && !is_lost(id, &line.slots)
        });
        match view.id == known.view.id && view.own.primary.is_none() && !has_stranger {
            true => Ok((counts, epoch, view)),
            false => Err(SlotJobError::Later(format!("{address} reports a role change"))),
        }
    }

    fn slot_at(&self, view: &ClusterView, slot: u16, keys: u64, release: &ServerRelease) -> NodeSlotView {
        let mark = view.marks.get(&slot);
        let to = match mark {
            Some(SlotMark::Migrating(to)) => Some(to),
            Some(SlotMark::Importing) | None => None,
        };
        NodeSlotView {
            owner: view.lines().find(|(_, line)| line.slots.contains(slot)).and_then(|(id, _)| self.place(id)),
            imports: mark == Some(&SlotMark::Importing),
            migrates: to.map(|to| self.place(to)),
            sends_to: to.and_then(|to| self.place_for(to)),
            hides_keys: release.atomic_migration_protocol().is_some(),
            keys,
            epoch: view.own.epoch,
        }
    }
}

/// The copy of a key on one node.
pub(super) struct KeyCopy {
    /// The `DUMP` payload; `None` if the key is too large, or the node does not serve it.
    dump: Option<Bytes>,
    /// The type and the elements of a collection, whose dump depends on how the process stores it.
    elements: Option<(String, Vec<Vec<Bytes>>)>,
    text: String,
}

impl KeyCopy {
    /// Reads a key from a node. Returns `None` if the node does not have it.
    pub(super) async fn read(
        calls: SlotClient<'_>,
        place: (Address, Database),
        key: &Bytes,
    ) -> Result<Option<Self>, SlotJobError> {
        let asking = |command: &str| [command_with_args("ASKING", []), command_with_args(command, [key])];
        let mut requests = ["TYPE", "MEMORY USAGE", "PTTL", "GETRANGE"].map(asking).concat();
        requests[7].extend(command_with_args(&format!("0 {BYTES_SHOWN}"), []));
        let replies = calls.ask_in(place, requests).await?;
        let [_, kind, _, bytes, _, expiry, _, value] = replies.as_slice() else {
            return Ok(None);
        };
        let kind = match kind {
            Reply::Simple(kind) if kind == "none" => return Ok(None),
            Reply::Simple(kind) => kind,
            Reply::Error(why) if why.starts_with("ASK ") => return Ok(None),
            _ => {
                let (dump, text) = (None, "a copy that it does not serve".to_owned());
                return Ok(Some(Self { dump, elements: None, text }));
            }
        };
        let bytes = reply_as_u64(bytes);
        let mut text = format!("{kind} of {}", data_size(bytes.unwrap_or(0)));
        if let Reply::Bulk(value) = value {
            text += &format!(", {}", quoted_bytes(value));
        }
        text.extend(reply_as_u64(expiry).map(|ms| format!(", expires in {}", format_duration(ms))));
        let mut dump = None;
        if bytes.is_some_and(|bytes| bytes <= COMPARED_BYTES_MAX)
            && let Some(Reply::Bulk(bytes)) = calls.ask_in(place, asking("DUMP").into()).await?.pop()
        {
            dump = Some(bytes);
        }
        let elements = match dump {
            Some(_) => read_elements(calls, place, key, kind).await?,
            None => None,
        };
        let elements = elements.map(|elements| (kind.to_string(), elements));
        text.extend(dump.is_none().then_some(", not compared"));
        Ok(Some(Self { dump, elements, text }))
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.dump.is_some() && self.dump == other.dump || self.elements.is_some() && self.elements == other.elements
    }
}

/// Returns the elements of a collection in an order that depends only on its value; `None` for other types, or without the permission.
async fn read_elements(
    calls: SlotClient<'_>,
    place: (Address, Database),
    key: &Bytes,
    kind: &str,
) -> Result<Option<Vec<Vec<Bytes>>>, SlotJobError> {
    let (command, options, words_each) = match kind {
        "hash" => ("HGETALL", "", 2),
        "set" => ("SMEMBERS", "", 1),
        "zset" => ("ZRANGE", "0 -1 WITHSCORES", 2),
        "list" => ("LRANGE", "0 -1", 1),
        _ => return Ok(None),
    };
    let mut request = command_with_args(command, [key]);
    request.extend(options.split_whitespace().map(Bytes::from));
    let replies = calls.ask_in(place, vec![command_with_args("ASKING", []), request]).await?;
    let Some(Reply::Array(words)) = replies.last() else {
        return Ok(None);
    };
    let word = |reply: &Reply| match reply {
        Reply::Bulk(word) => Some(word.clone()),
        _ => None,
    };
    let elements = words.chunks(words_each).map(|element| element.iter().map(word).collect());
    Ok(match kind {
        "list" => elements.collect(),
        _ => elements.collect::<Option<BTreeSet<_>>>().map(Vec::from_iter),
    })
}

pub(super) fn named_key(key: &[u8], (slot, database): SlotPart) -> String {
    match database {
        0 => format!("key {} in slot {slot}", quoted_bytes(key)),
        _ => format!("key {} in slot {slot} of database {database}", quoted_bytes(key)),
    }
}

/// Builds the report of `close`: which nodes hold the keys of each open slot, and which keys
/// conflict between two nodes.
pub(super) async fn describe_open(
    calls: SlotClient<'_>,
    picture: &RedisClusterSnapshot,
) -> Result<SlotFindings, SlotJobError> {
    let (primaries, slots) = (Primaries::of(picture), unsettled_slots(picture));
    let mut found = SlotFindings::default();
    let views = primaries.ask(calls, &slots.lowest(SLOTS_AT_ONCE)).await?;
    for (slot, nodes) in &views.slots {
        let holders = nodes.iter().zip(&primaries.nodes).filter(|(node, _)| node.keys > 0);
        let holders = Vec::from_iter(holders.map(|(node, (address, _))| (*address, node.keys)));
        if found.lines.len() < SLOTS_LISTED {
            let keys = holders.iter().map(|(address, keys)| format!("{} on {address}", count(*keys, "key")));
            let keys = Some(Vec::from_iter(keys).join(", ")).filter(|keys| !keys.is_empty());
            let fate = match eventual_owner(nodes) {
                Some(owner) => format!("will be assigned to {}", primaries.nodes[owner].0),
                None => "no owner can be determined".to_owned(),
            };
            found.lines.push(format!("slot {slot}: {}; {fate}", keys.as_deref().unwrap_or("no keys")));
        }
    }
    let holders = Vec::from_iter(primaries.nodes.iter().map(|(address, _)| *address).zip(&views.counts));
    for (place, (one, counts)) in holders.iter().enumerate() {
        for (other, others) in &holders[..place] {
            for part in counts.0.keys().filter(|part| others.0.contains_key(part)) {
                list_doubles(calls, *part, [*other, *one], &mut found).await?;
            }
        }
    }
    let more = slots.count().saturating_sub(found.lines.len() as u64);
    found.lines.extend((more > 0).then(|| format!("and {}", count(more, "more slot"))));
    Ok(found)
}

async fn list_doubles(
    calls: SlotClient<'_>,
    part: SlotPart,
    both: [Address; 2],
    found: &mut SlotFindings,
) -> Result<(), SlotJobError> {
    let mut names = Vec::new();
    for address in both {
        let keys = key_names(calls, address, &[(part, 5 * KEYS_OF_SLOT)]).await?.into_values();
        names.push(BTreeSet::from_iter(keys.flatten()));
    }
    for key in names[0].intersection(&names[1]) {
        if found.conflicts.len() >= KEYS_LISTED {
            found.conflicts.truncate(KEYS_LISTED);
            found.conflicts.push("and more keys".to_owned());
            break;
        }
        let copies =
            (KeyCopy::read(calls, (both[0], part.1), key).await?, KeyCopy::read(calls, (both[1], part.1), key).await?);
        if let (Some(one), Some(other)) = copies
            && !one.is_same(&other)
        {
            let [first, second] = both;
            let text =
                format!("! {} is on {first} ({}) and on {second} ({})", named_key(key, part), one.text, other.text);
            found.conflicts.push(text);
            found.holders.extend(both);
        }
    }
    Ok(())
}
