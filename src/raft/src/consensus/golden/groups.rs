//! Groups in every state that is kept.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cfgserver_model::{
    AbortedFailover, AutoFailover, Durability, DurabilityCheck, Failover, FailoverAbortReason, FailoverKind,
    FailoverStage, Fork, Group, GroupConfig, GroupId, GroupOverrides, Member, MinimumProblem, OriginalMonitorArgs,
    Outage, Switch, Timestamp,
};

use super::values::{host, member, name, run_id, steps, v4, v6};

/// The same of a group.
pub(super) fn with_later_settings(mut group: Group) -> Group {
    group.config.renamed = BTreeMap::from([("config".to_owned(), "secret".to_owned())]);
    group.config.notification_script = "/bin/tell".to_owned();
    group.config.client_reconfig_script = "/bin/move".to_owned();
    group.monitored.host = Some(host());
    group.switches[0].from_host = Some(host());
    group.hosts = BTreeMap::from([(v4(1), host())]);
    group
}

/// The same, and a member has reported its priority.
pub(super) fn with_priority(mut group: Group) -> Group {
    group.members.values_mut().for_each(|member| member.priority = Some(0));
    group
}

pub(super) fn durability() -> Durability {
    Durability {
        process: Some(run_id('b')),
        stream: Some("c".repeat(40).into()),
        minimum: 2,
        required: 1,
        confirmers: BTreeMap::from([(v4(1), Some(run_id('a'))), (v4(3), None)]),
        unidentified: 1,
        configured: BTreeSet::from([v4(2)]),
        problem: Some(MinimumProblem::Unsaved),
        fences: BTreeMap::new(),
        covered: BTreeSet::new(),
    }
}

/// The same, with `confirming-replicas`.
pub(super) fn with_confirmed_writes(mut group: Group) -> Group {
    group.config.confirming_replicas = 2;
    group.durability = Some(Arc::new(durability()));
    group.failover.iter_mut().for_each(|failover| failover.check = DurabilityCheck::Recovery);
    group
}

/// The same, and automatic failover is off for a while.
pub(super) fn in_maintenance(mut group: Group) -> Group {
    group.config.automatic = AutoFailover::OffUntil(Timestamp(1_700_000_000_000));
    group
}

/// The same, and the password of its instances is being exchanged.
pub(super) fn with_other_password(mut group: Group) -> Group {
    group.config.other_auth_pass = "next secret".to_owned().into();
    group
}

/// A group in the middle of a failover.
pub(super) fn group() -> Group {
    let at = Timestamp(1_700_000_000_000);
    Group {
        id: GroupId(7),
        name: name("orders"),
        monitored: OriginalMonitorArgs { host: None, address: v4(1), quorum: 2 },
        own: GroupOverrides::default(),
        config: GroupConfig {
            auth_user: "user".to_owned(),
            auth_pass: "secret".to_owned().into(),
            ..GroupConfig::default()
        },
        primary: v4(2),
        members: BTreeMap::from([(v4(1), Member::default()), (v4(2), member())]).into(),
        hosts: BTreeMap::new(),
        other_addresses: BTreeMap::new(),
        histories: Vec::new(),
        wish: Some(Arc::new(super::planned::primary_wish())),
        unproven: false,
        durability: None,
        failed_rewrites: BTreeMap::new(),
        is_supervised: false,
        is_closing: false,
        noticed_lines: BTreeSet::new(),
        notes: Arc::default(),
        bridges: BTreeSet::from([v4(1)]),
        keeper: Some(v4(9)),
        given_up: BTreeMap::from([(v4(1), at)]),
        lost: Some(Arc::new(super::history::lost_writes())),
        epoch: 70_001,
        config_epoch: 70_000,
        failover: Some(Failover {
            by: None,
            epoch: 70_001,
            kind: FailoverKind::Automatic,
            candidate: v4(2),
            candidate_run_id: run_id('a'),
            old_primary: v4(1),
            old_run_id: Some(run_id('b')),
            opened_at: at,
            twin: None,
            stage: FailoverStage::Reconfigure { steps: steps() },
            check: Default::default(),
            gap_ms: None,
            cutoffs: BTreeMap::new(),
            why: None,
        }),
        outage: Some(Outage { since: at, votes: 2, silent_ms: Some(1_000) }),
        switches: vec![Switch {
            revision: 290,
            from: v4(1),
            from_host: None,
            to: v4(2),
            epoch: 70_000,
            at,
            automatic: true,
            fork: Some(Fork { replid: "f".repeat(40).into(), first: 101 }),
            from_run_id: Some(run_id('b')),
            to_run_id: None,
            to_replid: None,
        }],
        abort: Some(AbortedFailover {
            epoch: 69_999,
            at,
            fault: FailoverAbortReason::NoGoodReplica,
            replicas: BTreeMap::from([(v6(), "never synced".into())]),
        }),
        version: 300,
        created: 12,
    }
}

/// A coordinated failover that is given up.
pub(super) fn undoing(mut group: Group) -> Group {
    if let Some(failover) = &mut group.failover {
        failover.kind = FailoverKind::Coordinated;
        failover.stage =
            FailoverStage::Undo { fault: FailoverAbortReason::Primary("did not step down in time".into()) };
    }
    group
}

/// The same group one stage earlier, when its address has not changed.
pub(super) fn promoting(mut group: Group) -> Group {
    if let Some(failover) = &mut group.failover {
        failover.stage = FailoverStage::Promote;
        group.primary = failover.old_primary;
    }
    for switch in &mut group.switches {
        std::mem::swap(&mut switch.from, &mut switch.to);
    }
    group
}
