//! `cfgserver maintenance`, `failover`, `drain`, `undrain`, `balance`, `region`, `joined`, `redis-cluster` and `forget-proxy`: planned work.
//!
//! Computing and formatting the remaining work is in `cfgserver_maintenance::planned_work`.

mod drain;
mod failover;
mod host_names;
mod joined;
mod options;
mod progress_bar;
mod redis_cluster;
mod region;
mod run;

pub use drain::{drain, undrain};
pub use failover::{FAILOVER_HELP, FailoverOptions, SWITCHOVER_HELP, failover, switchover};
pub(crate) use host_names::{addresses_of, is_own, resolve_host};
pub use joined::{JOINED_HELP, JoinedOptions, joined};
pub(super) use joined::{joined_table, wait_until_joined};
pub use options::{
    BALANCE_HELP, BalanceOptions, ChangesAction, ChangesOutput, DRAIN_HELP, DrainOptions, DrainedHosts,
    FORGET_PROXY_HELP, ForgetProxyOptions, MoveOptions, SwitchOptions, TakeoverOptions, UndrainOptions,
    parse_duration_arg,
};
pub(super) use progress_bar::{Progress, ProgressUnit, WorkBar, with_spinner};
pub(super) use redis_cluster::wait_for_shape;
pub use redis_cluster::{
    AbandonOptions, CloseOptions, ClusterTakeoverOptions, ForgetNodeOptions, PromoteOptions, REDIS_CLUSTER_HELP,
    ReleaseOptions, ReplaceOptions, ReshardOptions, abandon, close, forget_node, promote, recover, release, replace,
    reshard,
};
pub use region::{balance, go_home, switch, take_over};
pub(super) use run::{
    CommandRefused, ProgressPrinter, is_confirmed, remaining_work, remaining_work_with_retry, run_command,
};
pub use run::{forget_proxy, run};
