//! Determines which instance of a new group is the primary.
//!
//! Every fresh Redis reports `role:master`, so the role alone means nothing. The choice depends on
//! which instance has replicas or data.

use std::collections::BTreeMap;

use cfgserver_model::replies::QueryError;
use cfgserver_model::{Address, InstanceInfo, Role, RunId};

/// The primary and the instances of a new group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialTopology {
    pub primary: Address,
    /// All instances, in file order, with the run id of each that has yet to be made a replica.
    pub instances: Vec<(Address, Option<RunId>)>,
}

/// Determines a new group's primary from the INFO of its instances. Returns the blockers if there
/// is no clear primary.
pub fn infer_topology(
    instances: &[Address],
    seen: &BTreeMap<Address, Result<InstanceInfo, QueryError>>,
) -> Result<InitialTopology, Vec<String>> {
    let mut faults = Vec::new();
    let mut known: Vec<(Address, &InstanceInfo)> = Vec::new();
    for address in instances {
        match seen.get(address) {
            Some(Ok(info)) if info.loading => faults.push(format!("{address} is still loading its data")),
            Some(Ok(info)) => match known.iter().find(|(_, other)| is_same_process(other, info)) {
                Some((other, _)) => faults.push(format!("{address} is the same instance as {other}")),
                None => known.push((*address, info)),
            },
            Some(Err(error)) => faults.push(format!("{address} {}", error.predicate())),
            None => faults.push(format!("{address} was not queried")),
        }
    }
    if !faults.is_empty() {
        return Err(faults);
    }
    let follows = |(address, info): &(Address, &InstanceInfo), other: &(Address, &InstanceInfo)| {
        let listed = other.1.replicas.iter().any(|line| line.address == *address);
        // Match by replication id too: a replica may use another address of the primary, or a keeper that forwards
        // nothing until the group is known.
        let copies = other.1.role == Role::Primary && has_history_of(info, other.1);
        info.role == Role::Replica && (info.primary == Some(other.0) || listed || copies)
    };
    let strangers =
        known.iter().filter(|one| one.1.role == Role::Replica && !known.iter().any(|other| follows(one, other)));
    let strangers: Vec<String> = strangers
        .map(|(address, info)| {
            let (host, port) = (&info.primary_host, info.primary_port);
            format!(
                "{address} replicates from {host}:{port}, which is not in the list: add it, or make {address} a primary first, or a replica \
                 of the listed primary"
            )
        })
        .collect();
    if !strangers.is_empty() {
        return Err(strangers);
    }
    let masters: Vec<_> = known.iter().filter(|(_, info)| info.role == Role::Primary).collect();
    let leads = |one: &(Address, &InstanceInfo)| one.1.keys > 0 || known.iter().any(|other| follows(other, one));
    let leading: Vec<_> = masters.iter().copied().filter(|one| leads(one)).collect();
    let primary = match leading.as_slice() {
        [] => masters.first().map(|(address, _)| *address),
        [(address, _)] => Some(*address),
        several => {
            let names: Vec<String> = several.iter().map(|(address, _)| address.to_string()).collect();
            let names = names.join(" and ");
            return Err(vec![format!(
                "{names} have data or replicas, and neither replicates from the other: keep one, and empty the others or make them its \
                 replicas"
            )]);
        }
    };
    let Some(primary) = primary else {
        return Err(vec!["all instances are replicas of each other: make one a primary".to_owned()]);
    };
    let joins = |info: &InstanceInfo, address: Address| info.role == Role::Primary && address != primary;
    let instances = known.iter().map(|(address, info)| {
        let process = joins(info, *address).then(|| info.run_id.clone());
        (*address, process)
    });
    Ok(InitialTopology { primary, instances: instances.collect() })
}

/// Whether a replica shares the primary's replication history, judging by replication ids.
fn has_history_of(replica: &InstanceInfo, primary: &InstanceInfo) -> bool {
    let lineages = replica.lineage.as_ref().zip(primary.lineage.as_ref());
    lineages.is_some_and(|(its, of)| its.replid == of.replid || Some(&its.replid) == of.replid2.as_ref())
}

fn is_same_process(one: &InstanceInfo, other: &InstanceInfo) -> bool {
    one.run_id.is_real() && one.run_id == other.run_id
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use cfgserver_model::testing::{ADDRESSES, healthy_info};

    use super::*;

    const A: Address = ADDRESSES[0];
    const B: Address = ADDRESSES[1];
    const C: Address = ADDRESSES[2];

    /// An instance: `master`, `master KEYS`, `of PRIMARY`.
    fn seen(instances: &[(Address, Option<Address>, u64)]) -> BTreeMap<Address, Result<InstanceInfo, QueryError>> {
        let one = |(address, follows, keys): &(Address, Option<Address>, u64)| {
            let role = if follows.is_some() { Role::Replica } else { Role::Primary };
            let mut info = healthy_info(&address.to_string(), role);
            (info.primary, info.keys) = (*follows, *keys);
            info.replicas.clear();
            if let Some(lineage) = &mut info.lineage {
                lineage.replid = follows.unwrap_or(*address).to_string().into();
            }
            if let Some(follows) = follows {
                (info.primary_host, info.primary_port) = (follows.ip.to_string(), follows.port);
            }
            (*address, Ok(info))
        };
        instances.iter().map(one).collect()
    }

    fn formed(instances: &[(Address, Option<Address>, u64)]) -> Result<(Address, Vec<Address>), String> {
        let order: Vec<Address> = instances.iter().map(|(address, ..)| *address).collect();
        let formed = infer_topology(&order, &seen(instances)).map_err(|faults| faults.join("; "))?;
        let joining = formed.instances.iter().filter(|(_, process)| process.is_some());
        Ok((formed.primary, joining.map(|(address, _)| *address).collect()))
    }

    #[test]
    fn the_primary_is_the_one_that_is_followed_has_data_or_comes_first() {
        assert_eq!(formed(&[(A, None, 0), (B, None, 0)]), Ok((A, vec![B])), "all are empty");
        assert_eq!(formed(&[(A, None, 0), (B, None, 7)]), Ok((B, vec![A])), "one has data");
        assert_eq!(formed(&[(A, Some(B), 7), (B, None, 7)]), Ok((B, vec![])), "one is followed");
        assert_eq!(formed(&[(A, Some(B), 0), (B, None, 0), (C, None, 0)]), Ok((B, vec![C])));
        assert_eq!(formed(&[(A, None, 7), (B, Some(A), 7), (C, Some(B), 7)]), Ok((A, vec![])), "a chain");
        assert_eq!(formed(&[(A, None, 7)]), Ok((A, vec![])));
    }

    #[test]
    fn data_is_never_chosen_by_chance() {
        let two = formed(&[(A, None, 7), (B, None, 1)]).unwrap_err();
        assert!(two.contains("neither replicates from the other"), "{two}");
        let followed = formed(&[(A, None, 0), (B, Some(A), 0), (C, None, 1)]).unwrap_err();
        assert!(followed.contains("neither replicates from the other"), "{followed}");
        let elsewhere = formed(&[(A, None, 0), (B, Some(C), 7)]).unwrap_err();
        assert!(elsewhere.contains(&format!("replicates from {C}, which is not in the list")), "{elsewhere}");
        let circle = formed(&[(A, Some(B), 0), (B, Some(A), 0)]).unwrap_err();
        assert!(circle.contains("make one a primary"), "{circle}");
    }

    /// The addresses of the file are those of services, and the replica follows its primary at another one.
    #[test]
    fn a_replica_is_known_by_its_data() {
        let mut instances = seen(&[(A, None, 7), (B, Some(C), 7)]);
        if let Some(Ok(info)) = instances.get_mut(&B) {
            info.lineage.as_mut().unwrap().replid = A.to_string().into();
            info.primary_link_up = false;
        }
        assert_eq!(infer_topology(&[A, B], &instances).map(|formed| formed.primary), Ok(A));
        if let Some(Ok(info)) = instances.get_mut(&A) {
            let lineage = info.lineage.as_mut().unwrap();
            lineage.replid2 = Some(std::mem::replace(&mut lineage.replid, "promoted since".into()));
        }
        assert_eq!(infer_topology(&[A, B], &instances).map(|formed| formed.primary), Ok(A));
    }

    #[test]
    fn every_instance_must_have_answered_with_its_data_loaded() {
        let mut instances = seen(&[(A, None, 0), (B, None, 0)]);
        if let Some(Ok(info)) = instances.get_mut(&A) {
            info.loading = true;
        }
        instances.insert(C, Err(QueryError::other("connection refused")));
        let faults = infer_topology(&[A, B, C], &instances).unwrap_err();
        assert_eq!(faults.len(), 2, "{faults:?}");
        assert!(faults[0].contains("loading") && faults[1].contains("connection refused"), "{faults:?}");
        let twice = infer_topology(&[A, B], &BTreeMap::from([(A, instances[&B].clone()), (B, instances[&B].clone())]));
        assert!(twice.unwrap_err()[0].contains("the same instance"));
    }
}
