use super::*;

const OOM: WriteRefusal = WriteRefusal::Memory { used: 955_408, limit: 958_400 };

/// What a fresh Redis 7.0 shows, and after it the given lines, of which the last of a name counts.
fn info(lines: &str) -> Vec<u8> {
    let fresh = "connected_clients:1 maxclients:10000 used_memory:955408 mem_not_counted_for_evict:0 maxmemory:0 \
                 maxmemory_policy:noeviction rdb_last_bgsave_status:ok aof_enabled:0 aof_last_write_status:ok \
                 rejected_connections:0 role:master connected_slaves:1";
    let all = fresh.split_whitespace().chain(lines.split_whitespace());
    all.flat_map(|line| format!("{line}\r\n").into_bytes()).collect()
}

/// What is found in one INFO after the other, ten seconds apart.
fn found(infos: &[&str]) -> Vec<Vec<WriteRefusal>> {
    let mut refusals = WriteRefusalDetector::default();
    let look = |(number, lines): (u64, &&str)| refusals.on_info(&info(lines), Instant(number * 10_000));
    (0..).zip(infos).map(look).collect()
}

#[test]
fn memory_that_is_used_up_refuses_writes_until_there_is_more() {
    // The write does not fit, though less than the limit is used.
    let refused = "maxmemory:958400 errorstat_OOM:count=5";
    let raised = "maxmemory:2000000 errorstat_OOM:count=7";
    assert_eq!(found(&["", refused, raised]), [vec![], vec![OOM], vec![]]);
    // Redis before 6.2 has no error counters, so only usage above the limit shows the refusals.
    let full = "maxmemory:955407";
    let is_full = |found: &[WriteRefusal]| matches!(found, [WriteRefusal::Memory { .. }]);
    assert!(is_full(&found(&[full])[0]));
    assert_eq!(found(&["maxmemory:955407 maxmemory_policy:allkeys-lru"]), [vec![]]);
    assert_eq!(found(&["maxmemory:955407 mem_not_counted_for_evict:100"]), [vec![]]);
}

/// The replication backlog may need more than `maxmemory`.
#[test]
fn a_cache_that_goes_on_refusing_writes_has_nothing_to_evict() {
    let cache = |count| format!("maxmemory:958400 maxmemory_policy:allkeys-lru errorstat_OOM:count={count}");
    let [first, second, third] = [1, 2, 3].map(cache);
    assert_eq!(found(&[&first, &second, &third, &third]), [vec![], vec![], vec![OOM], vec![]]);
}

#[test]
fn a_counter_that_stands_still_counts_for_a_minute_while_its_cause_lasts() {
    let refused = "maxmemory:958400 errorstat_OOM:count=5";
    let seen = found(&["", refused, refused, refused, refused, refused, refused, refused]);
    assert_eq!(seen.iter().filter(|found| !found.is_empty()).count(), 6);
    // The counters in the first INFO that a node sees may be old, so they prove nothing.
    assert_eq!(found(&[refused]), [vec![]]);
}

#[test]
fn a_failed_snapshot_counts_only_where_writes_are_refused_for_it() {
    let failed = "rdb_last_bgsave_status:err";
    let refused = "rdb_last_bgsave_status:err errorstat_MISCONF:count=1";
    let saved = "errorstat_MISCONF:count=2";
    assert_eq!(found(&["", failed, refused, saved]), [vec![], vec![], vec![WriteRefusal::Snapshot], vec![]]);
    let log = "aof_enabled:1 aof_last_write_status:err";
    assert_eq!(found(&[log, ""]), [vec![WriteRefusal::AppendOnlyFile], vec![]]);
}

#[test]
fn too_few_replicas_refuse_writes_only_where_some_are_wanted() {
    let none = vec![WriteRefusal::Replicas { in_sync: 0 }];
    assert_eq!(found(&["min_slaves_good_slaves:0", "min_slaves_good_slaves:1", ""]), [none, vec![], vec![]]);
    // The primary requires two replicas. A replica that was briefly away must not look like a lasting shortage.
    let one = vec![WriteRefusal::Replicas { in_sync: 1 }];
    let counts = |count| format!("min_slaves_good_slaves:1 errorstat_NOREPLICAS:count={count}");
    let [first, second, third] = [1, 2, 3].map(counts);
    assert_eq!(found(&[&first, &second, &third, &third]), [vec![], vec![], one, vec![]]);
}

#[test]
fn connections_count_as_refused_while_there_are_as_many_as_allowed() {
    let refused = "maxclients:5 connected_clients:4 rejected_connections:2";
    let more = "maxclients:100 connected_clients:4 rejected_connections:3";
    let expected = vec![WriteRefusal::Connections { limit: 5 }];
    assert_eq!(found(&["maxclients:5 connected_clients:4", refused, more]), [vec![], expected, vec![]]);
}

#[test]
fn a_new_process_counts_from_zero() {
    let many = "maxmemory:958400 errorstat_OOM:count=500";
    let few = "maxmemory:958400 errorstat_OOM:count=1";
    assert_eq!(found(&[many, few]), [vec![], vec![OOM]]);
}
