//! What a keeper does for joined pools. All that decides is in `cfgserver_relay`.
//!
//! ```text
//! for each joined group of its region   notes      publishes when writes arrived, and which deletions were expiries
//! for each pair that it is given        relay      claims both sides (begin), reads both streams, and writes to both primaries
//!                                       keys       lists all keys: to fill a side, and to compare both
//!                                       account    what is reported of all that; outdated saves the writes that have lost
//! while an operator checks pools        check      counts the writes that would not fit
//! ```

mod account;
mod begin;
mod check;
mod keys;
mod notes;
mod outdated;
mod primary;
mod relay;
mod streams;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use account::Account;
use cfgserver_io::tasks::Tasks;
use cfgserver_io::{lock, watch};
use cfgserver_model::{Age, GroupName, Instant};
use cfgserver_redis::LinkError;
use cfgserver_state::keepers::{CheckReport, JoinedReport, KeptGroups, Pair};
use tracing::{info, warn};

use super::kept::Kept;
use super::{Keeper, STOP_LIMIT};

/// A keeper that has heard no node for so long may have been replaced.
const UNHEARD_MS: Age = 3_000;
const RETRY: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// Two relays that both take themselves for the right one leave each other so much time.
const REPLACED: Duration = Duration::from_secs(2);

/// Why a relay does not run.
#[derive(Debug, thiserror::Error)]
enum Halt {
    #[error("no side is known to have all data")]
    Undecided,
    #[error("another relay has claimed a side")]
    Replaced,
    /// The next one can begin at once.
    #[error("{0}")]
    Again(&'static str),
    /// One side takes no writes. The other direction has gone on.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Fault(String),
}

impl Halt {
    /// A failure on the connection to an instance or a keeper.
    fn of(place: impl std::fmt::Display) -> impl Fn(LinkError) -> Self {
        move |error| Self::Fault(format!("{place}: {error}"))
    }
}

/// The pair of a relay, and its account.
struct Given {
    pair: watch::Sender<Pair>,
    account: Arc<Mutex<Account>>,
    tasks: Tasks,
}

/// The work of one keeper for joined pools.
#[derive(Default)]
pub(super) struct JoinedWork {
    given: Mutex<BTreeMap<GroupName, Given>>,
    /// What relays have counted that run elsewhere now, by the names of the joined pools.
    earlier: Mutex<BTreeMap<String, Account>>,
    /// Why groups get no notes.
    unnoted: Mutex<BTreeMap<GroupName, String>>,
    check: Mutex<Option<CheckReport>>,
    /// When a node replied last.
    pub(super) heard_at: Mutex<Instant>,
    /// When the comparison may read its next keys: all pairs share one pace.
    compares_at: Mutex<Instant>,
}

/// Takes the notes of a group while it is joined, and counts its writes while it is checked, until the task is dropped.
pub(super) async fn attend(keeper: Arc<Keeper>, kept: Arc<Kept>) {
    let mut wanted = kept.wanted.subscribe();
    if wanted
        .wait_for(|group| group.is_joined || group.checked_until.is_some())
        .await
        .is_ok()
    {
        // Boxed: most groups are never joined, and would each carry the memory for it.
        Box::pin(futures_util::future::join(
            notes::take_notes(&keeper, &kept),
            check::check(&keeper, &kept),
        ))
        .await;
    }
}

/// Runs the relays that the nodes want, until the task is dropped.
pub(super) async fn follow(keeper: Arc<Keeper>) {
    let mut wanted = keeper.wanted.subscribe();
    while let Ok(Some(now)) = wanted.wait_for(Option::is_some).await.map(|now| now.clone()) {
        apply(&keeper, &now).await;
        if wanted.changed().await.is_err() {
            return;
        }
    }
}

async fn apply(keeper: &Arc<Keeper>, wanted: &KeptGroups) {
    let work = &keeper.joined;
    let ended: BTreeMap<_, _> = {
        let mut given = lock(&work.given);
        let is_wanted = |(name, known): &(GroupName, Given)| {
            wanted
                .pairs
                .get(name)
                .is_some_and(|pair| pair.joined == known.pair.borrow().joined)
        };
        let (kept, ended) = std::mem::take(&mut *given).into_iter().partition(is_wanted);
        *given = kept;
        ended
    };
    for (group, given) in ended {
        info!(target: "cfgserver::keeper", %group, "its relay is not needed here any more");
        given.tasks.shut_down(STOP_LIMIT).await;
        let joined = given.pair.borrow().joined.clone();
        lock(&work.earlier)
            .entry(joined)
            .or_default()
            .inherit(&lock(&given.account), keeper.clock.wall());
    }
    if !wanted.groups.values().any(|group| group.is_joined) {
        lock(&work.earlier).clear();
    }
    lock(&work.unnoted).retain(|name, _| wanted.groups.get(name).is_some_and(|group| group.is_joined));
    lock(&work.check).take_if(|_| wanted.groups.values().all(|group| group.checked_until.is_none()));
    let mut given = lock(&work.given);
    for (name, pair) in &wanted.pairs {
        if let Some(known) = given.get(name) {
            if *known.pair.borrow() != *pair {
                known.pair.send_replace(pair.clone());
            }
            continue;
        }
        let account = Arc::new(Mutex::new(Account::new(keeper.clock.now())));
        let (pair, tasks) = (watch::Sender::new(pair.clone()), keeper.tasks.child());
        tasks.spawn_until_stopped("relay", keep_running(keeper.clone(), pair.subscribe(), account.clone()));
        given.insert(name.clone(), Given { pair, account, tasks });
    }
}

/// Starts one relay after the other.
async fn keep_running(keeper: Arc<Keeper>, mut wanted: watch::Receiver<Pair>, account: Arc<Mutex<Account>>) {
    let (mut gaps, mut pause) = (begin::Gaps::default(), RETRY);
    loop {
        let (pair, began_at) = (wanted.borrow_and_update().clone(), keeper.clock.now());
        let session = relay::Session {
            keeper: &keeper,
            pair: &pair,
            wanted: wanted.clone(),
            account: &account,
        };
        let running = async {
            keeper.check_heard()?;
            // Boxed, as all that connects: each of a thousand quiet relays would carry the memory for it.
            let begun = Box::pin(begin::begin(&keeper, &pair, &mut gaps)).await?;
            session.run(begun).await
        };
        let Err(halt) = tokio::select! {
            ended = running => ended,
            changed = wanted.wait_for(|now| !is_same_task(now, &pair)) => match changed {
                Ok(_) => Err(Halt::Again("a group has another primary, or login")),
                Err(_) => return,
            },
        };
        let (joined, server, why) = (&pair.joined, &pair.server, halt.to_string());
        match (lock(&account).halt(&halt, keeper.clock.now()), &halt) {
            (_, Halt::Again(_)) => info!(target: "cfgserver::keeper", joined, server, why, "relay begins anew"),
            (true, _) => warn!(target: "cfgserver::keeper", joined, server, why, "relay stopped"),
            (false, _) => {}
        }
        let has_run = keeper.clock.now().since(began_at) > UNHEARD_MS;
        pause = if has_run { RETRY } else { (pause * 2).min(RETRY_MAX) };
        match halt {
            Halt::Again(_) | Halt::Refused(_) if has_run => {}
            Halt::Replaced => tokio::time::sleep(REPLACED).await,
            _ => _ = tokio::time::timeout(pause, wanted.changed()).await,
        }
    }
}

fn is_same_task(one: &Pair, other: &Pair) -> bool {
    let mut sides = one.sides.iter().zip(&other.sides);
    one.epoch == other.epoch
        && sides
            .all(|(one, other)| (&one.group, one.primary, &one.login) == (&other.group, other.primary, &other.login))
}

impl Keeper {
    fn check_heard(&self) -> Result<(), Halt> {
        match self.clock.now().since(*lock(&self.joined.heard_at)) < UNHEARD_MS {
            true => Ok(()),
            false => Err(Halt::Fault("the keeper hears no node".to_owned())),
        }
    }

    /// How its relays are, by the names of the joined pools.
    pub(super) fn joined_reports(&self) -> BTreeMap<String, JoinedReport> {
        let (now, wall, work) = (self.clock.now(), self.clock.wall(), &self.joined);
        let mut reports = BTreeMap::from_iter(
            lock(&work.earlier)
                .iter()
                .map(|(name, account)| (name.clone(), account.counts(wall))),
        );
        for given in lock(&work.given).values() {
            let pair = given.pair.borrow();
            let report = lock(&given.account).report(&pair, now, wall);
            reports.entry(pair.joined.clone()).or_default().add(&report);
        }
        reports
    }

    /// The joined groups that get no notes, and why.
    pub(super) fn unnoted(&self) -> BTreeMap<GroupName, String> {
        lock(&self.joined.unnoted).clone()
    }

    pub(super) fn check_report(&self) -> Option<CheckReport> {
        lock(&self.joined.check).clone()
    }
}
