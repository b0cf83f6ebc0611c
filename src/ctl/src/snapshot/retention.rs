//! Decides which older snapshots `--keep` deletes.

use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroUsize;

use cfgserver_model::GroupName;
use cfgserver_model::text::{count, data_size};

use super::folder::{OutputFolder, StoredSnapshot};
use super::manifest::Manifest;

/// The snapshots beyond the number to keep.
#[derive(Default)]
pub(super) struct Surplus {
    pub(super) expired: Vec<StoredSnapshot>,
    /// Those that stay all the same, each with the reason.
    pub(super) spared: Vec<(StoredSnapshot, String)>,
}

/// Records in a new snapshot which of its groups may have been flushed since their previous one.
pub(super) fn note_flushes(new: &mut Manifest, output: &OutputFolder) -> io::Result<()> {
    let older = output.snapshots_like(new)?;
    for saved in &mut new.groups {
        let files = older.iter().flat_map(|snapshot| &snapshot.manifest.groups);
        let files = files.filter(|file| file.group == saved.group);
        if let Some(previous) = files.max_by_key(|file| (file.flushes.generation, &file.time)) {
            saved.flushes.continue_from(&previous.flushes);
        }
    }
    Ok(())
}

/// Returns what is beyond `keep`. The `new` snapshot always stays, even if the clock was set back.
///
/// A timer must not replace the last good copy with those from after an accident. So the last snapshot before each `FLUSHALL` is spared.
/// Other accidents leave no trace in Redis's statistics, so a snapshot is also spared if all newer ones that stay have less than half of
/// the keys or the bytes of one of its groups. Each of those doubles the data that the next one needs, so they do not pile up.
pub(super) fn surplus(new: &Manifest, mut older: Vec<StoredSnapshot>, keep: NonZeroUsize) -> Surplus {
    older.sort_by(|one, other| other.manifest.time.cmp(&one.manifest.time));
    let mut newer_copies: BTreeMap<GroupName, NewerCopies> = new
        .groups
        .iter()
        .map(|saved| {
            (
                saved.group.clone(),
                NewerCopies { keys: saved.keys, bytes: saved.bytes, generation: saved.flushes.generation },
            )
        })
        .collect();
    let mut surplus = Surplus::default();
    for (newer, snapshot) in (1..).zip(older) {
        let is_beyond = newer >= keep.get();
        let reason = reason_to_spare(&snapshot.manifest, &newer_copies);
        if is_beyond && reason.is_none() {
            surplus.expired.push(snapshot);
            continue;
        }
        for saved in &snapshot.manifest.groups {
            if let Some(most) = newer_copies.get_mut(&saved.group) {
                most.keys = most.keys.max(saved.keys);
                most.bytes = most.bytes.max(saved.bytes);
                most.generation = most.generation.min(saved.flushes.generation);
            }
        }
        if is_beyond && let Some(reason) = reason {
            surplus.spared.push((snapshot, reason));
        }
    }
    surplus
}

/// The most keys and bytes of a group in the newer snapshots that stay, and their lowest generation.
struct NewerCopies {
    keys: u64,
    bytes: u64,
    generation: u64,
}

fn reason_to_spare(manifest: &Manifest, newer_copies: &BTreeMap<GroupName, NewerCopies>) -> Option<String> {
    manifest.groups.iter().find_map(|saved| {
        let newer = newer_copies.get(&saved.group)?;
        let (own, most) = if newer.keys * 2 < saved.keys {
            (count(saved.keys, "key"), newer.keys.to_string())
        } else if newer.bytes * 2 < saved.bytes {
            (data_size(saved.bytes), data_size(newer.bytes))
        } else if saved.flushes.generation < newer.generation {
            return Some(format!("{} may have had a FLUSHALL after it", saved.group));
        } else {
            return None;
        };
        Some(format!("it has {own} of {}, and no newer snapshot has more than {most}", saved.group))
    })
}

#[cfg(test)]
mod tests {
    use cfgserver_model::ClusterId;

    use super::*;
    use crate::snapshot::manifest::SavedGroup;

    fn manifest(day: usize, keys: &[u64]) -> Manifest {
        let group = |(number, keys): (usize, &u64)| SavedGroup {
            group: GroupName::new(format!("g{number}")).unwrap(),
            file: String::new(),
            time: String::new(),
            source: String::new(),
            from_primary: false,
            release: String::new(),
            keys: *keys,
            bytes: 0,
            crc64: None,
            is_too_new: false,
            flushes: Default::default(),
        };
        Manifest {
            name: "p".to_owned(),
            cluster: ClusterId("c".into()),
            time: format!("{day:02}"),
            groups: keys.iter().enumerate().map(group).collect(),
            pools: Vec::new(),
        }
    }

    /// Takes a snapshot a day, with these keys in each group. Returns the days whose snapshots are left.
    fn days_left(keep: usize, days: &[&[u64]]) -> Vec<usize> {
        let mut left: Vec<usize> = Vec::new();
        for (today, keys) in days.iter().enumerate() {
            let stored =
                |day: &usize| StoredSnapshot { folder: day.to_string().into(), manifest: manifest(*day, days[*day]) };
            let older = left.iter().map(stored).collect();
            let expired = surplus(&manifest(today, keys), older, NonZeroUsize::new(keep).unwrap()).expired;
            left.retain(|day| expired.iter().all(|snapshot| snapshot.folder != stored(day).folder));
            left.push(today);
        }
        left
    }

    #[test]
    fn the_newest_snapshots_stay() {
        assert_eq!(days_left(2, &[&[100], &[90], &[120], &[70], &[65]]), [3, 4]);
        assert_eq!(days_left(1, &[&[0], &[0], &[0]]), [2]);
    }

    #[test]
    fn the_last_snapshot_before_a_flush_stays_until_the_keys_are_back() {
        assert_eq!(days_left(2, &[&[99], &[100], &[0], &[3], &[7], &[9]]), [1, 4, 5]);
        assert_eq!(days_left(1, &[&[1], &[0], &[0]]), [0, 2]);
        assert_eq!(days_left(1, &[&[100], &[0], &[100]]), [2]);
        assert_eq!(days_left(1, &[&[3], &[1]]), [0, 1]);
    }

    #[test]
    fn a_snapshot_stays_if_its_big_keys_have_been_recreated_nearly_empty() {
        let of_size = |day, bytes| {
            let mut manifest = manifest(day, &[4]);
            manifest.groups[0].bytes = bytes;
            manifest
        };
        let older = vec![StoredSnapshot { folder: "old".into(), manifest: of_size(0, 3 << 20) }];
        let found = surplus(&of_size(1, 264), older, NonZeroUsize::MIN);
        assert!(found.expired.is_empty());
        assert_eq!(found.spared[0].1, "it has 3.0 MiB of g0, and no newer snapshot has more than 264 B");
    }

    #[test]
    fn one_flushed_group_spares_the_snapshot_of_its_pool_and_a_merged_one_does_not() {
        assert_eq!(days_left(1, &[&[100, 100, 100], &[100, 2, 100]]), [0, 1]);
        assert_eq!(days_left(1, &[&[100, 100], &[200]]), [1]);
    }
}
