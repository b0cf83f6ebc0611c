//! Does the net catch fish? Each mutation is switched on, and seeds are run until one finds it. A seed that fails
//! without the defect as well proves nothing and is passed over.

use std::process::ExitCode;

use cfgserver_model::defects::{Mutation, enable_only};

use crate::faults::HISTORIES;
use crate::record::Story;
use crate::runner::{History, Simulator, first_failure};

/// How many seeds are run with and without a mutation, to compare their digests.
const DIGEST_SEEDS: u64 = 20;

/// Where a defect is looked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Fast,
    Workloads,
    ConfirmedWrites,
    Merges,
    Full,
    Shards,
    Joined,
}

impl Kind {
    fn of(simulator: &Simulator) -> Self {
        match simulator.name {
            "groups" => Self::Fast,
            "workloads" => Self::Workloads,
            "confirmed_writes" => Self::ConfirmedWrites,
            "merges" => Self::Merges,
            "full" => Self::Full,
            "redis_clusters" => Self::Shards,
            "joined" => Self::Joined,
            other => panic!("the simulator {other} has no mutations"),
        }
    }

    /// `--quick` looks for what must be found within this many seeds.
    fn quick_seeds(self) -> u64 {
        match self {
            Self::Fast | Self::Workloads | Self::ConfirmedWrites | Self::Merges => 500,
            Self::Full => 100,
            Self::Shards => 50,
            Self::Joined => 20_000,
        }
    }

    /// A mutation that changes decisions in seeds that still pass, so that only `--digest` shows it there.
    fn mutation_for_digest(self) -> Mutation {
        match self {
            Self::Fast | Self::Workloads | Self::ConfirmedWrites | Self::Full => Mutation::OffsetIgnored,
            Self::Merges => Mutation::MergeWithoutReplicas,
            Self::Shards => Mutation::ShardsMoveTogether,
            Self::Joined => Mutation::OlderWriteWins,
        }
    }
}

/// How many seeds a defect may take: several times what it took when this was written. `None`: it is in code that this
/// simulator does not run, or the other one finds it in less time.
fn seeds_max(simulator: Kind, mutation: Mutation) -> Option<u64> {
    match (simulator, mutation) {
        (
            _,
            Mutation::ShardMovesBackTooSoon
            | Mutation::ShardMovesOnTooSoon
            | Mutation::ShardsMoveTogether
            | Mutation::ForgetsBeforeTheCopy
            | Mutation::TakeoverWithMajority
            | Mutation::SlotTakenWithKeysLeft
            | Mutation::DoubleKeyReplaced
            | Mutation::SuccessorTakesWrites,
        ) => (simulator == Kind::Shards).then_some(300),
        (
            _,
            Mutation::BatchesComeBack
            | Mutation::CrossingWritesUnnoticed
            | Mutation::CopyHidesWrites
            | Mutation::RestartTrustsLastRelay
            | Mutation::PartOfBatchSentAgain
            | Mutation::OlderWriteWins
            | Mutation::NewerWritesNotRepeated
            | Mutation::ExpiryPassedOn
            | Mutation::RecordedForksIgnored
            | Mutation::OutdatedFileDecides
            | Mutation::WholeHistoryReported
            | Mutation::CopiedFromEmptySide,
        ) => (simulator == Kind::Joined).then_some(20_000),
        (
            _,
            Mutation::MinimumNeverLowered
            | Mutation::ConfirmerNotRecorded
            | Mutation::TrustedTooEarly
            | Mutation::LonePrimaryReplaced
            | Mutation::AbsentConfirmerIgnored
            | Mutation::RestartedConfirmerVouches
            | Mutation::ReplicasNotDisconnected
            | Mutation::LeaseNotAwaited
            | Mutation::LaggingCandidate
            | Mutation::StartFenceNotSaved
            | Mutation::RecoveryNotReported
            | Mutation::RecoveryDoesNotWait
            | Mutation::FileBeforeRunningReplica,
        ) => (simulator == Kind::ConfirmedWrites).then_some(5_000),
        (_, Mutation::DiskNotAwaited | Mutation::SurplusOverwritten | Mutation::ReplicasLeftExposed) => {
            (simulator == Kind::Workloads).then_some(3_000)
        }
        (_, Mutation::LoweredWithoutCommit) => (simulator == Kind::ConfirmedWrites).then_some(1),
        (_, Mutation::CandidateNotFenced) => (simulator == Kind::ConfirmedWrites).then_some(20_000),
        (_, Mutation::MergeWithoutPurge | Mutation::MergeKeepsDeletedKeys | Mutation::MergeWithoutReplicas) => {
            (simulator == Kind::Merges).then_some(100)
        }
        (Kind::Shards | Kind::Joined | Kind::Workloads | Kind::ConfirmedWrites | Kind::Merges, _) => None,
        (
            Kind::Fast,
            Mutation::StageForgotten
            | Mutation::RepeatedSwitch
            | Mutation::NewestVouchesForAll
            | Mutation::QuarantinedOnRecord
            | Mutation::TopologyKept
            | Mutation::ServerNamedByAddress,
        ) => Some(100),
        (
            Kind::Fast,
            Mutation::LastCopyDrained
            | Mutation::PlannedWorkNeverWaits
            | Mutation::PlannedMoveLosesWrites
            | Mutation::DrainForgotten
            | Mutation::JoinsWithOtherData
            | Mutation::JoinsBeforeItsCopy
            | Mutation::LeavesTheLastCopy
            | Mutation::JoinsInAFailover
            | Mutation::LeftAndServes
            | Mutation::LeavingForgotten
            | Mutation::KeeperKeepsAll,
        ) => Some(3_000),
        (
            Kind::Fast,
            Mutation::MovedIsApplied
            | Mutation::VotesWithoutKey
            | Mutation::PriorityZeroChosen
            | Mutation::PromotedBeside,
        ) => Some(500),
        (
            Kind::Fast,
            Mutation::StallJudged
            | Mutation::EventBeforeCommit
            | Mutation::OrderAfterLease
            | Mutation::CarelessRepair
            | Mutation::BusyIsDown
            | Mutation::NoCoolDown
            | Mutation::OffsetIgnored,
        ) => Some(3_000),
        (
            Kind::Fast,
            Mutation::VotesForEver
            | Mutation::SyncedForEver
            | Mutation::UnpausedOffsets
            | Mutation::JoinsWithAnyCopy
            | Mutation::AnyProcessCompletes
            | Mutation::OldSnapshotStays
            | Mutation::ProxiesLeftBehind,
        ) => Some(20_000),
        // The fast one has a model of the code that these are in.
        (
            Kind::Fast,
            Mutation::EmptyNodeFounds
            | Mutation::OlderCopyServes
            | Mutation::LateVoteDropped
            | Mutation::AcknowledgedUnsynced,
        ) => None,
        (Kind::Full, Mutation::OlderCopyServes | Mutation::LateVoteDropped | Mutation::AcknowledgedUnsynced) => {
            Some(100)
        }
        (Kind::Full, Mutation::EventBeforeCommit) => Some(50),
        (Kind::Full, Mutation::EmptyNodeFounds) => Some(500),
        (Kind::Full, _) => None,
    }
}

/// The scripted history that shows a defect whose circumstances the seeds hardly ever produce. Its timings then count as the seeds.
fn history_for(mutation: Mutation) -> Option<&'static History> {
    match mutation {
        Mutation::LoweredWithoutCommit => HISTORIES.iter().find(|history| history.name == "lone-primary-cut-off"),
        _ => None,
    }
}

/// The options of `scripts/sim` that select mutations.
#[derive(clap::Args)]
#[group(skip)]
pub(crate) struct Options {
    #[arg(long, group = "job")]
    mutations: bool,
    #[arg(long, group = "job", value_parser = parse_mutation)]
    mutation: Option<Mutation>,
    #[arg(long, requires = "mutations")]
    quick: bool,
}

fn parse_mutation(name: &str) -> Result<Mutation, &'static str> {
    let found = Mutation::ALL.into_iter().find(|mutation| name == format!("{mutation:?}"));
    found.ok_or("src/model/src/defects.rs lists the names")
}

impl Options {
    pub(crate) fn is_requested(&self) -> bool {
        self.mutations || self.mutation.is_some()
    }

    /// Within how many seeds; `None`: not looked for.
    fn seeds_max(&self, simulator: Kind, mutation: Mutation) -> Option<u64> {
        seeds_max(simulator, mutation).filter(|limit| match self.mutation {
            Some(only) => only == mutation,
            None => !self.quick || *limit <= simulator.quick_seeds(),
        })
    }
}

/// Looks for the mutations one after another, and prints a table.
pub(crate) fn run(options: &Options, simulators: &[&Simulator]) -> ExitCode {
    let (mut all, mut found) = (0, 0);
    println!("{:20} {:14} {:>6} {:>6}  the rule that caught it", "mutation", "simulator", "seed", "of");
    for mutation in Mutation::ALL {
        let looked_for = simulators.iter().filter_map(|one| Some((one, options.seeds_max(Kind::of(one), mutation)?)));
        let caught: Vec<bool> = looked_for.map(|(one, limit)| row(one, mutation, limit)).collect();
        all += u64::from(!caught.is_empty());
        found += u64::from(!caught.is_empty() && caught.iter().all(|caught| *caught));
    }
    let mut has_blind_digest = false;
    for simulator in simulators {
        if let Some(mutation) = options.mutation {
            let changed =
                (1..=DIGEST_SEEDS).filter(|seed| passes_with_other_digest(simulator, mutation, *seed)).count();
            println!("{}: {changed} of {DIGEST_SEEDS} seeds pass with another digest", simulator.name);
        } else if !options.quick {
            has_blind_digest |= !check_digest(simulator);
        }
    }
    println!("{found} of {all} mutations found");
    ExitCode::from(u8::from(found < all || all == 0 || has_blind_digest))
}

/// Whether the simulator's digest shows a changed decision. Prints the first seed that does.
fn check_digest(simulator: &Simulator) -> bool {
    let mutation = Kind::of(simulator).mutation_for_digest();
    let seed = (1..=DIGEST_SEEDS).find(|seed| passes_with_other_digest(simulator, mutation, *seed));
    match seed {
        Some(seed) => println!("{}: {mutation:?} changes the digest of seed {seed}", simulator.name),
        None => println!("{}: {mutation:?} changes NO DIGEST of {DIGEST_SEEDS} seeds", simulator.name),
    }
    seed.is_some()
}

/// A run that fails ends early, which would change any digest, so only a run that passes counts.
fn passes_with_other_digest(simulator: &Simulator, mutation: Mutation, seed: u64) -> bool {
    let [mutated, plain] = [Some(mutation), None].map(|mutation| {
        enable_only(mutation);
        (simulator.run)(seed, Story::default())
    });
    mutated.result.is_ok() && mutated.fingerprint.first() != plain.fingerprint.first()
}

fn row(simulator: &Simulator, mutation: Mutation, limit: u64) -> bool {
    let scripted =
        history_for(mutation).map(|history| Simulator { name: history.name, run: history.run, ..*simulator });
    let simulator = scripted.as_ref().unwrap_or(simulator);
    let caught = catch(simulator, mutation, limit);
    let (mutation, simulator) = (format!("{mutation:?}"), simulator.name);
    let (seed, why) = match &caught {
        Some((seed, why)) => (seed.to_string(), why.as_str()),
        None => ("-".to_owned(), "NOT FOUND"),
    };
    println!("{mutation:20} {simulator:14} {seed:>6} {limit:>6}  {why:.160}");
    caught.is_some()
}

/// The first seed that fails with the defect and passes without.
fn catch(simulator: &Simulator, mutation: Mutation, limit: u64) -> Option<(u64, String)> {
    let mut from = 1;
    loop {
        enable_only(Some(mutation));
        let found = first_failure(simulator, from..=limit);
        enable_only(None);
        let (seed, why) = found?;
        match first_failure(simulator, seed..=seed) {
            None => return Some((seed, why)),
            Some((_, why)) => println!("seed {seed} fails without any mutation: {why:.160}"),
        }
        from = seed + 1;
    }
}
