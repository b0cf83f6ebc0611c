//! Derives audit log entries for joined pools. The keepers that run their relays are not an
//! operator's decision, and are left out.

use std::collections::BTreeSet;

use cfgserver_model::pools::{JoinedPair, JoinedPoolsRecord};

use super::ObjectKind;
use super::changes::{ChangeCollector, texts};

pub(super) fn note(found: &mut ChangeCollector, old: &JoinedPoolsRecord, new: &JoinedPoolsRecord) {
    for name in BTreeSet::from_iter(old.pools.keys().chain(new.pools.keys())) {
        let mut object = found.of(ObjectKind::Joined, name.as_str());
        let pools = |joined: &JoinedPair| texts(joined.pools.iter());
        let (old, new) = (old.pools.get(name), new.pools.get(name));
        match old.zip(new) {
            None => object.option("", old.map(pools), new.map(pools)),
            Some((old, new)) => {
                object.text("pools", pools(old), pools(new));
                let [before, after] = [old, new].map(|joined| joined.regions[joined.decider].clone());
                object.text("decides", before, after);
                if old.big < new.big {
                    object.option("big keys", None, Some("copied".to_owned()));
                }
            }
        }
        let fill = |joined: Option<&JoinedPair>| joined?.fill.map(|(_, epoch)| epoch);
        if let Some((new, (side, _))) = new.zip(new.and_then(|new| new.fill)).filter(|_| fill(old) != fill(new)) {
            object.option("fill", None, Some(new.pools[side].to_string()));
        }
    }
}
