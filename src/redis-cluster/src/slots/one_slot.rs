//! Plans the next step of one slot's key-by-key migration from each primary's current view of it,
//! whichever program opened the slot.
//!
//! | observed | next |
//! |---|---|
//! | the target does not import it, or names another owner | `NODE <owner>` and `IMPORTING` there |
//! | the owner does not redirect clients | `MIGRATING` there |
//! | the owner has keys | migrate them |
//! | the owner has none | `IMPORTING` and `NODE <target>` at the target, which raises its epoch only with that mark |
//! | the target owns it, and others have keys | migrate them to the target |
//! | others have marks, or name another owner | `NODE <target>` and `STABLE` there |
//!
//! A migration continues if keys are at the target or can arrive there. Otherwise the slot stays
//! with its owner. Nodes are identified by their index in one list.

use cfgserver_model::defects::{self, Mutation};

/// One primary's view of one slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeSlotView {
    /// The owner that this primary names, if that node is in the list.
    pub owner: Option<usize>,
    pub imports: bool,
    /// Set if the slot is marked `MIGRATING`, so that clients are redirected for missing keys.
    /// Holds the target, if that is in the list.
    pub migrates: Option<Option<usize>>,
    pub keys: u64,
    /// Whether the node counts keys only in slots that it owns or imports.
    pub hides_keys: bool,
    /// The current primary of the shard that the mark names, since the named node may have failed
    /// over.
    pub sends_to: Option<usize>,
    pub epoch: u64,
}

/// The planned outcome for one slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotIntent {
    /// The slot's planned target.
    pub to: Option<usize>,
    /// The planned source: a migration is started if the slot is closed at this node.
    pub opens_at: Option<usize>,
    /// Whether keys that have left should return to the owner.
    pub rolls_back: bool,
}

/// The forms of `CLUSTER SETSLOT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetSlot {
    Importing(usize),
    Migrating(usize),
    Node(usize),
    Stable,
}

/// The next step for one slot. Variants are ordered by urgency across slots: clients miss keys
/// until the marks are set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlotStep {
    /// Marks are set before keys move.
    Mark(Vec<(usize, SetSlot)>),
    /// A node takes ownership of the slot. The former owner deletes the keys that it still has.
    Take(Vec<(usize, SetSlot)>),
    /// Nodes without keys are notified of the owner.
    Tell(Vec<(usize, SetSlot)>),
    /// Keys are migrated from one node to another.
    Carry { from: usize, to: usize },
    /// No node has the slot, or is named as its owner.
    Lost,
    /// The slot is stable, and owned by this node.
    Closed(usize),
}

/// Returns the next step for one slot, given every primary's view of it.
pub fn next_slot_step(nodes: &[NodeSlotView], wish: SlotIntent) -> SlotStep {
    let Some((owner, is_disputed)) = owner(nodes) else {
        return heir(nodes, wish).map_or(SlotStep::Lost, |heir| take(nodes, heir, None));
    };
    let turns_back = wish.rolls_back && nodes[owner].keys > 0;
    match taker(nodes, owner, wish).filter(|_| !is_disputed && !turns_back) {
        Some(taker) => go_on(nodes, owner, taker),
        None => settle(nodes, owner),
    }
}

/// Returns the node that will own a slot that another program left open, once it is closed.
pub fn eventual_owner(nodes: &[NodeSlotView]) -> Option<usize> {
    let wish = SlotIntent::default();
    match owner(nodes) {
        Some((owner, is_disputed)) => taker(nodes, owner, wish).filter(|_| !is_disputed).or(Some(owner)),
        None => heir(nodes, wish),
    }
}

/// Returns the claimant of a slot with the highest epoch, and whether others claim it too. Gossip
/// would make the higher epoch win, and the loser delete its keys.
fn owner(nodes: &[NodeSlotView]) -> Option<(usize, bool)> {
    let claimants = (0..nodes.len()).filter(|at| nodes[*at].owner == Some(*at));
    let owner = claimants.clone().max_by_key(|at| nodes[*at].epoch)?;
    Some((owner, claimants.count() > 1))
}

/// Picks the owner for an unowned slot: the node with its keys, else its migration target.
fn heir(nodes: &[NodeSlotView], wish: SlotIntent) -> Option<usize> {
    let is_named = |at: usize| nodes.iter().any(|node| node.owner == Some(at));
    let rank = |at: &usize| (nodes[*at].keys, nodes[*at].imports, wish.to == Some(*at), is_named(*at));
    let best = (0..nodes.len()).max_by_key(rank);
    best.filter(|at| rank(at) != (0, false, false, false))
}

/// Returns the slot's migration target.
fn taker(nodes: &[NodeSlotView], owner: usize, wish: SlotIntent) -> Option<usize> {
    let sent_to = nodes[owner].sends_to;
    let is_on_its_way =
        |at: &usize| nodes[*at].keys > 0 || (nodes[*at].imports || nodes[*at].hides_keys) && sent_to == Some(*at);
    if wish.to == Some(owner) {
        return None;
    }
    let wished =
        wish.to.filter(|to| is_on_its_way(to) || wish.opens_at == Some(owner) && sent_to.is_none_or(|at| at == *to));
    let importers = (0..nodes.len()).filter(|at| nodes[*at].imports && nodes[*at].keys > 0);
    let found = wished.or(sent_to.filter(is_on_its_way));
    let found = found.or_else(|| importers.max_by_key(|at| nodes[*at].keys));
    found.filter(|at| *at != owner)
}

fn go_on(nodes: &[NodeSlotView], owner: usize, taker: usize) -> SlotStep {
    let (giver, target) = (nodes[owner], nodes[taker]);
    if !target.imports || target.owner != Some(owner) {
        // A node ignores gossip about a slot that it imports, so it misses a failover of the owner and must be told.
        let named = (target.owner != Some(owner)).then_some(SetSlot::Node(owner));
        let words = named.into_iter().chain([SetSlot::Importing(owner)]);
        SlotStep::Mark(words.map(|word| (taker, word)).collect())
    } else if giver.migrates != Some(Some(taker)) {
        SlotStep::Mark(vec![(owner, SetSlot::Migrating(taker))])
    } else if giver.keys > 0 && !defects::is_on(Mutation::SlotTakenWithKeysLeft) {
        SlotStep::Carry { from: owner, to: taker }
    } else {
        take(nodes, taker, Some(owner))
    }
}

fn take(nodes: &[NodeSlotView], taker: usize, from: Option<usize>) -> SlotStep {
    let from = from.or_else(|| (0..nodes.len()).find(|at| *at != taker));
    let words = from.map(SetSlot::Importing).into_iter().chain([SetSlot::Node(taker)]);
    SlotStep::Take(words.map(|word| (taker, word)).collect())
}

/// Plans the steps that close a slot at its current owner.
fn settle(nodes: &[NodeSlotView], owner: usize) -> SlotStep {
    if nodes[owner].imports || nodes[owner].migrates.is_some() {
        return SlotStep::Mark(vec![(owner, SetSlot::Stable)]);
    }
    let others = || nodes.iter().enumerate().filter(|(at, _)| *at != owner);
    if let Some((at, holder)) = others().find(|(_, node)| node.keys > 0) {
        // Mark the slot first: a second owner would accept new keys, and any other node would redirect `MIGRATE`.
        return match holder.owner == Some(at) {
            true if holder.migrates != Some(Some(owner)) => SlotStep::Mark(vec![(at, SetSlot::Migrating(owner))]),
            false if !holder.imports => SlotStep::Mark(vec![(at, SetSlot::Stable), (at, SetSlot::Importing(owner))]),
            _ => SlotStep::Carry { from: at, to: owner },
        };
    }
    let mut words = Vec::new();
    for (at, node) in others() {
        words.extend(node.imports.then_some((at, SetSlot::Stable)));
        let is_told = node.owner == Some(owner) && node.migrates.is_none();
        words.extend((!is_told).then_some((at, SetSlot::Node(owner))));
    }
    match words.is_empty() {
        true => SlotStep::Closed(owner),
        false => SlotStep::Tell(words),
    }
}
