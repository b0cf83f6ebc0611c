"""The stories. After the last step, the group gets time to recover, and the outcome is recorded.

A story never branches on the system under test. To accept a worse outcome, give it a `TradeOff` that docs/internals/failover-policy.md supports.
Down-after differs between comparisons, so a step that depends on it waits with `outlast_down_after`. With no setting, that is Sentinel's."""

from stories.deployment import INFO_PERIOD_S, RESTART_DELAY_S, Deployment
from stories.instance import AOF, NO_PERSISTENCE
from stories.story import STORIES, also_without_rewrites, story
from stories.verdict import TradeOff
from stories.workloads import Batches, Documents, EmptyQueue, FullCache, RateLimits

__all__ = ["STORIES"]

CACHE = (*NO_PERSISTENCE, *FullCache.CONFIG)
HANG = TradeOff("A process that hangs looks like a busy one, and gets as long as under Sentinel.", extra_downtime_s=25)
WRITES_ON_DISK = TradeOff("Only the dead primary's disk has the last writes, so the group waits for it, or for an operator.", awaits_operator=True)
PRIMARY_REBOOTS = TradeOff("The primary has writes on disk that the replica is known to lack, so cfgserver does not promote the replica. "
                           "If the primary does not return, an operator runs `cfgserver failover --allow-old-data`.", extra_downtime_s=15)


# --- crashes and planned work ---


@also_without_rewrites
@story()
def crash(d: Deployment) -> None:
    """The primary is killed, and restarted after the failover."""
    primary, *_ = d.start(3)
    primary.kill()
    d.await_failover(primary)
    primary.start()


@also_without_rewrites
@story()
def five_crashes(d: Deployment) -> None:
    """Five primaries in a row are killed; the group recovers in between."""
    primary, *_ = d.start(3)
    for _round in range(5):
        primary.kill()
        successor = d.await_failover(primary)
        primary.start()
        d.await_recovery()
        primary = successor


@story()
def crash_while_nodes_are_down(d: Deployment) -> None:
    """The primary dies while no node runs; the nodes start after ten times down-after, and 5 s more."""
    primary, _ = d.start()
    d.kill_nodes()
    primary.kill()
    # Sentinel promotes no replica whose link has been down for ten times down-after.
    d.outlast_down_after(by_s=5, times=10)
    d.start_nodes()


@story()
def successor_crashes(d: Deployment) -> None:
    """The new primary is killed right after its promotion."""
    primary, *_ = d.start(3)
    primary.kill()
    d.await_failover(primary).kill()


@story()
def switchover(d: Deployment) -> None:
    """`SENTINEL FAILOVER` under a client that keeps its connection."""
    primary, _ = d.start(workload=EmptyQueue())
    d.switch_over(primary)


@also_without_rewrites
@story()
def rolling_restart(d: Deployment) -> None:
    """Three instances with AOF are stopped for 3 s longer than down-after, one after the other."""
    for instance in d.start(3, AOF):
        instance.shut_down()
        d.outlast_down_after(by_s=3)
        instance.start()
        d.await_recovery()


# --- the primary restarts before it is considered down ---


@also_without_rewrites
@story()
def restart_empty(d: Deployment) -> None:
    """A primary without persistence is killed and restarted at once."""
    primary, _ = d.start(config=NO_PERSISTENCE)
    primary.kill()
    primary.start()


@also_without_rewrites
@story()
def restart_from_old_snapshot(d: Deployment) -> None:
    """The primary is killed and restarted at once, with a snapshot that is 5 s old."""
    primary, _ = d.start()
    primary.call("SAVE")
    d.sleep(5)
    primary.kill()
    primary.start()


@also_without_rewrites
@story()
def restart_with_slow_load(d: Deployment) -> None:
    """The primary is killed and restarted at once, and loads a snapshot that is 5 s old for 35 s."""
    primary, *_ = d.start(3, workload=Documents())
    primary.call("SAVE")
    d.sleep(5)
    primary.kill()
    d.sleep(RESTART_DELAY_S)
    d.start_with_slow_load(primary)
    d.sleep(INFO_PERIOD_S)


@also_without_rewrites
@story()
def restart_with_short_ttls(d: Deployment) -> None:
    """A primary with AOF is stopped for 3 s, twice, and most keys expire meanwhile; at equal settings, down-after is 30 s."""
    primary, _ = d.start(config=AOF, workload=RateLimits(), down_after_ms=30_000)
    for _round in range(2):
        d.sleep(INFO_PERIOD_S)
        primary = d.published_primary() or primary
        primary.shut_down()
        d.sleep(3)
        primary.start()
        d.await_recovery()


# --- the number of keys changes ---


@story()
def swinging_queue(d: Deployment) -> None:
    """Jobs arrive in batches every 10 s; the primary dies half a minute after a restart of the replica."""
    batches = Batches()
    primary, replica = d.start(workload=batches)
    # The restart shifts the replica's INFO against the primary's, to the moment when the queue is almost empty.
    d.expect("the end of a batch", lambda: 7.5 < batches.phase_s() < 8)
    replica.shut_down()
    replica.start()
    d.sleep(35)
    primary.kill()


@story(with_earlier_defaults=HANG)
def empty_queue_hang(d: Deployment) -> None:
    """The primary hangs with one job left, which its successor finishes; the producer keeps its connection."""
    primary, _ = d.start(workload=EmptyQueue())
    primary.fill("report", 1)
    primary.pause()
    d.await_failover(primary).delete("report", 1)
    d.sleep(2)
    primary.resume()


@also_without_rewrites
@story()
def queue_drains_during_absence(d: Deployment) -> None:
    """The old primary returns with a job in its snapshot; its successor has no keys left."""
    primary, _ = d.start(workload=EmptyQueue())
    primary.fill("report", 1)
    primary.shut_down()
    d.await_failover(primary).delete("report", 1)
    d.sleep(INFO_PERIOD_S)
    primary.start()


@also_without_rewrites
@story()
def backlog_drains_during_absence(d: Deployment) -> None:
    """The old primary returns with its AOF; its successor has deleted three quarters of the keys."""
    primary, _ = d.start(config=AOF)
    primary.fill("backlog", 2400)
    primary.shut_down()
    d.await_failover(primary).delete("backlog", 2400)
    d.sleep(INFO_PERIOD_S)
    primary.start()


@also_without_rewrites
@story()
def import_during_absence(d: Deployment) -> None:
    """The old primary returns with its AOF; its successor has five times as many keys."""
    primary, _ = d.start(config=AOF)
    primary.shut_down()
    d.await_failover(primary).fill("import", 3200)
    d.sleep(INFO_PERIOD_S)
    primary.start()


@story()
def full_cache(d: Deployment) -> None:
    """The primary of a full LRU cache dies."""
    primary, _ = d.start(config=CACHE, workload=FullCache())
    d.sleep(INFO_PERIOD_S)
    primary.kill()


@story()
def full_cache_smaller_replica(d: Deployment) -> None:
    """The primary of a full LRU cache dies; its `maxmemory` was a quarter above the replica's."""
    primary, _ = d.start(config=CACHE, workload=FullCache())
    primary.call("CONFIG", "SET", "maxmemory", "10mb")
    primary.fill("extra", 3000, FullCache.VALUE_BYTES)
    d.sleep(INFO_PERIOD_S)
    primary.kill()


# --- replicas restart or resynchronise ---


@also_without_rewrites
@story(WRITES_ON_DISK, with_defaults=WRITES_ON_DISK, with_earlier_defaults=WRITES_ON_DISK)
def crash_after_replica_restart(d: Deployment) -> None:
    """The primary dies one second after its replica has restarted with its AOF."""
    primary, replica = d.start(config=AOF)
    replica.shut_down()
    replica.start()
    d.sleep(1)
    primary.kill()


@story(with_earlier_defaults=HANG)
def host_lost_during_full_sync(d: Deployment) -> None:
    """The primary stops replying for good while it sends a full sync to its replica."""
    primary, replica = d.start(config=(*NO_PERSISTENCE, "repl-diskless-sync-delay 0"))
    # A slow snapshot, and a write that overflows both the replica's output buffer and the backlog.
    primary.call("CONFIG", "SET", "rdb-key-save-delay", 30_000)
    primary.call("CONFIG", "SET", "client-output-buffer-limit", "replica 1mb 0 0")
    primary.fill("upload", 1, 4_000_000)
    d.expect("a full sync", lambda: replica.info("replication").get("master_sync_in_progress") == "1")
    primary.pause()


@story()
def health_check_on_blank_replica(d: Deployment) -> None:
    """A replica restarts without data and without `replicaof`, and a health check writes a key to it."""
    _, replica = d.start(config=NO_PERSISTENCE)
    d.add_health_check(replica, ("INCR", "health"))
    replica.kill()
    replica.erase_disk()
    replica.config = list(NO_PERSISTENCE)
    replica.start()


@story()
def outdated_replicaof(d: Deployment) -> None:
    """A replica restarts with its AOF and a `replicaof` that names a server that no longer exists."""
    _, replica = d.start(config=AOF, static_config=True)
    replica.shut_down()
    replica.config = [*AOF, f"replicaof 127.0.0.1 {d.workspace.port()}"]
    replica.start()


@story()
def reused_replica_address(d: Deployment) -> None:
    """Another application's server starts at the address of a dead replica and gets 500 keys, which count as writes."""
    _, replica, _ = d.start(3)
    replica.kill()
    d.outlast_down_after()
    d.reuse_address(replica, 500)
    d.sleep(2 * INFO_PERIOD_S)


# --- all instances go down ---


@also_without_rewrites
@story()
def leftover_dump_file(d: Deployment) -> None:
    """A group with `save ""` reboots; the replica starts 15 s late, with the `dump.rdb` of its first sync."""
    primary, replica = d.start(config=NO_PERSISTENCE)
    primary.delete("record", 800)
    d.sleep(2 * INFO_PERIOD_S)
    replica.shut_down()
    primary.shut_down()
    d.workload.write_off()
    primary.start()
    d.sleep(15)
    replica.start()


@also_without_rewrites
@story(PRIMARY_REBOOTS)
def reboot_replica_first(d: Deployment) -> None:
    """Both instances reboot with AOF; the replica is back 15 s before the primary."""
    primary, replica = d.start(config=AOF)
    replica.shut_down()
    d.sleep(1)
    primary.shut_down()
    replica.start()
    d.sleep(15)
    primary.start()


@also_without_rewrites
@story(PRIMARY_REBOOTS)
def reboot_with_stale_replica(d: Deployment) -> None:
    """The primary reboots for 15 s; meanwhile its replica returns from an absence of 30 s, with its AOF."""
    primary, replica = d.start(config=AOF)
    replica.shut_down()
    d.sleep(30)
    primary.shut_down()
    replica.start()
    d.sleep(15)
    primary.start()


@also_without_rewrites
@story()
def power_cut_with_aof(d: Deployment) -> None:
    """All instances lose power; only the replicas return, with their AOF."""
    instances = d.start(3, AOF)
    for instance in instances:
        instance.kill()
    d.outlast_down_after()
    for replica in instances[1:]:
        replica.start()


@also_without_rewrites
@story()
def power_cut_without_persistence(d: Deployment) -> None:
    """All instances of a cache lose power; only the replicas return, empty."""
    instances = d.start(3, NO_PERSISTENCE)
    for instance in instances:
        instance.kill()
        instance.erase_disk()
    d.workload.write_off()
    d.outlast_down_after()
    for replica in instances[1:]:
        replica.start()


@also_without_rewrites
@story()
def crash_after_power_cut(d: Deployment) -> None:
    """Two of three instances return empty from a power cut and resynchronise; then the primary dies."""
    primary, replica, _ = instances = d.start(3, NO_PERSISTENCE)
    for instance in instances:
        instance.kill()
        instance.erase_disk()
    d.workload.write_off()
    primary.start()
    replica.start()
    d.await_recovery()
    d.sleep(INFO_PERIOD_S)
    (d.published_primary() or primary).kill()


@also_without_rewrites
@story()
def cold_start_after_failover(d: Deployment) -> None:
    """Nodes and instances restart after a failover; the configuration files still name the first primary."""
    first, _ = instances = d.start(config=AOF, static_config=True)
    first.kill()
    d.await_failover(first)
    first.start()
    d.await_recovery()
    d.kill_nodes()
    for instance in reversed(instances):
        instance.shut_down()
    for instance in instances:
        instance.start()
    d.start_nodes()


@also_without_rewrites
@story()
def operator_promotes_last_copy(d: Deployment) -> None:
    """Two primaries die in turn; the first returns with its AOF, and the operator forces a failover to it."""
    first, _ = d.start(config=AOF)
    first.kill()
    second = d.await_failover(first)
    d.await_recovery()
    second.kill()
    first.start()
    d.outlast_down_after()
    d.force_failover(first)
