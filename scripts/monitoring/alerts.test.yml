# Tests of the alert rules: promtool test rules scripts/monitoring/alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  - name: a primary that is down raises one alert, from the view of the leader
    interval: 15s
    input_series:
      - {series: 'cfgserver_ready{job="a", instance="10.0.0.1:26080"}', values: "1x20"}
      - {series: 'cfgserver_raft_is_leader{job="a", instance="10.0.0.1:26080"}', values: "1x20"}
      - {series: 'cfgserver_raft_is_leader{job="a", instance="10.0.0.2:26080"}', values: "0x20"}
      - {series: 'cfgserver_groups{job="a", instance="10.0.0.1:26080", health="no-primary"}', values: "0 0 3x18"}
      - {series: 'cfgserver_groups{job="a", instance="10.0.0.2:26080", health="no-primary"}', values: "9x20"}
      - {series: 'cfgserver_problem_example{job="a", instance="10.0.0.1:26080", kind="no-primary", name="orders-2"}', values: "1x20"}
      - {series: 'cfgserver_problem_example{job="a", instance="10.0.0.1:26080", kind="no-primary", name="orders-1"}', values: "1x20"}
    alert_rule_test:
      - {eval_time: 30s, alertname: RedisGroupsWithoutPrimary, exp_alerts: []}
      - eval_time: 2m
        alertname: RedisGroupsWithoutPrimary
        exp_alerts:
          - exp_labels: {job: a, kind: no-primary, severity: critical}
            exp_annotations:
              summary: "a: groups without a primary: 3"
              description: "For example: orders-1, orders-2"
              page: "http://10.0.0.1:26080/"
              runbook_url: "http://10.0.0.1:26080/manual/trouble#no-primary"
  - name: it lasts while the leadership moves and while the leader cannot be scraped, and ends with its cause
    interval: 15s
    input_series:
      - {series: 'cfgserver_raft_is_leader{job="a", instance="1"}', values: "1x12 0x8 0x40"}
      - {series: 'cfgserver_raft_is_leader{job="a", instance="2"}', values: "0x13 1x7 stale _x40"}
      - {series: 'cfgserver_groups{job="a", instance="1", health="no-primary"}', values: "2x40 0x20"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 3m15s, exp_samples: &fires [{value: 1, labels: 'ALERTS{alertname="RedisGroupsWithoutPrimary", alertstate="firing", job="a", kind="no-primary", severity="critical"}'}]}
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 5m30s, exp_samples: *fires}
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 13m, exp_samples: []}
  - name: a cluster without a leader raises an alert, one node without contact does not
    interval: 15s
    input_series:
      - {series: 'cfgserver_raft_has_leader{job="a", instance="1"}', values: "0x20"}
      - {series: 'cfgserver_raft_has_leader{job="a", instance="2"}', values: "1x20"}
      - {series: 'cfgserver_raft_has_leader{job="b", instance="3"}', values: "0x20"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 1m
        exp_samples: [{value: 1, labels: 'ALERTS{alertname="CfgserverNoLeader", alertstate="firing", job="b", kind="no-leader", severity="critical"}'}]
  - name: nodes that cannot be scraped raise an alert when none is left, and jobs of others do not
    interval: 15s
    input_series:
      - {series: 'up{job="a", instance="1"}', values: "1x8 0x40"}
      - {series: 'up{job="b", instance="2"}', values: "0x48"}
      - {series: 'cfgserver_build_info{job="a", instance="1"}', values: "1x8 stale"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 10m
        exp_samples: [{value: 1, labels: 'ALERTS{alertname="CfgserverUnreachable", alertstate="firing", job="a", severity="critical"}'}]
  - name: a silent node raises an alert, unless its host is drained
    interval: 15s
    input_series:
      - {series: 'cfgserver_raft_is_leader{job="a", instance="1"}', values: "1x20"}
      - {series: 'cfgserver_peer_up{job="a", instance="1", peer="2"}', values: "0x20"}
      - {series: 'cfgserver_peer_up{job="a", instance="1", peer="3"}', values: "1x20"}
      - {series: 'cfgserver_problems{job="a", instance="1", kind="node-down"}', values: "1x20"}
      - {series: 'cfgserver_raft_is_leader{job="drained", instance="4"}', values: "1x20"}
      - {series: 'cfgserver_peer_up{job="drained", instance="4", peer="5"}', values: "0x20"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 2m
        exp_samples: [{value: 1, labels: 'ALERTS{alertname="CfgserverNodeDown", alertstate="firing", job="a", kind="node-down", peer="2", severity="warning"}'}]
  - name: a failover that is given up raises an alert
    interval: 15s
    input_series:
      - series: 'cfgserver_failovers_total{job="a", instance="1", reason="automatic", result="given-up"}'
        values: "0x10 1x10"
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 2m, exp_samples: []}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 4m
        exp_samples: [{value: 1, labels: 'ALERTS{alertname="RedisFailoversGivenUp", alertstate="firing", job="a", kind="given-up", reason="automatic", severity="warning"}'}]
  - name: a known loss raises an alert, and a doubt does not
    interval: 15s
    input_series:
      - {series: 'cfgserver_raft_is_leader{job="a", instance="1"}', values: "1x20"}
      - {series: 'cfgserver_unknown_losses_total{job="a", instance="1"}', values: "0x2 1x7 2x10"}
      - {series: 'cfgserver_problems{job="a", instance="1", kind="lost-writes"}', values: "_x11 1x10"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 2m, exp_samples: []}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 4m
        exp_samples: [{value: 1, labels: 'ALERTS{alertname="RedisWritesLost", alertstate="firing", job="a", kind="lost-writes", severity="warning"}'}]
  - name: a pause raises an alert, although only a node without a leader knows of it
    interval: 15s
    input_series:
      - {series: 'cfgserver_raft_is_leader{job="a", instance="1"}', values: "1x20"}
      - {series: 'cfgserver_paused_primaries{job="a", instance="2"}', values: "0x10 1x10"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 2m, exp_samples: []}
      - expr: ALERTS{alertstate="firing"}
        eval_time: 4m
        exp_samples: [{value: 1, labels: 'ALERTS{alertname="RedisPrimariesPaused", alertstate="firing", instance="2", job="a", kind="primary-paused", severity="critical"}'}]
  - name: a group that is nearly full raises one alert
    interval: 15s
    input_series:
      - {series: 'cfgserver_raft_is_leader{job="a", instance="1"}', values: "1x60"}
      - {series: 'cfgserver_problems{job="a", instance="1", kind="nearly-full"}', values: "1x60"}
    promql_expr_test:
      - expr: ALERTS{alertstate=~"pending|firing"}
        eval_time: 4m
        exp_samples: [{value: 1, labels: 'ALERTS{alertname="RedisGroupsNearlyFull", alertstate="firing", job="a", kind="nearly-full", severity="warning"}'}]
  - name: a pool with more requests than it should have raises one alert
    interval: 15s
    input_series:
      - {series: 'cfgserver_raft_is_leader{job="a", instance="1"}', values: "1x40"}
      - {series: 'cfgserver_problems{job="a", instance="1", kind="many-requests"}', values: "1x40"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 6m
        exp_samples: [{value: 1, labels: 'ALERTS{alertname="RedisPoolsWithManyRequests", alertstate="firing", job="a", kind="many-requests", severity="warning"}'}]
  - name: joined pools that are stopped, and keys that differed, raise one alert each
    interval: 15s
    input_series:
      - {series: 'cfgserver_raft_is_leader{job="a", instance="1"}', values: "1x40"}
      - {series: 'cfgserver_problems{job="a", instance="1", kind="joined-stopped"}', values: "1x40"}
      - {series: 'cfgserver_problems{job="a", instance="1", kind="joined-differs"}', values: "1x40"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertname="RedisJoinedPoolsStopped", alertstate="firing", job="a", kind="joined-stopped", severity="warning"}'}
          - {value: 1, labels: 'ALERTS{alertname="CfgserverJoinedKeysDiffered", alertstate="firing", job="a", kind="joined-differs", severity="warning"}'}
  - name: a region whose copies stand on drained hosts raises no alert
    interval: 15s
    input_series:
      - {series: 'cfgserver_raft_is_leader{job="a", instance="1"}', values: "1x40"}
      - {series: 'cfgserver_region_groups_elsewhere{job="a", instance="1", region="nj"}', values: "240x40"}
      - {series: 'cfgserver_region_groups_ready{job="a", instance="1", region="nj"}', values: "0x40"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate=~"pending|firing"}', eval_time: 8m, exp_samples: []}
  - name: a region that lacks good copies, or is far behind, raises an alert, by the view of the leader
    interval: 15s
    input_series:
      - {series: 'cfgserver_ready{job="a", instance="1"}', values: "1x40"}
      - {series: 'cfgserver_raft_is_leader{job="a", instance="1"}', values: "1x40"}
      - {series: 'cfgserver_raft_is_leader{job="a", instance="2"}', values: "0x40"}
      - {series: 'cfgserver_region_groups_elsewhere{job="a", instance="1", region="nj"}', values: "240x40"}
      - {series: 'cfgserver_region_groups_ready{job="a", instance="1", region="nj"}', values: "240x8 238x32"}
      - {series: 'cfgserver_region_groups_elsewhere{job="a", instance="2", region="nj"}', values: "240x40"}
      - {series: 'cfgserver_region_groups_ready{job="a", instance="2", region="nj"}', values: "0x40"}
      - {series: 'cfgserver_region_groups_elsewhere{job="a", instance="1", region="bj"}', values: "0x40"}
      - {series: 'cfgserver_region_groups_ready{job="a", instance="1", region="bj"}', values: "0x40"}
      - {series: 'cfgserver_problems{job="a", instance="1", kind="region-not-ready"}', values: "_x8 2x32"}
      - {series: 'cfgserver_region_behind_milliseconds{job="a", instance="1", region="nj"}', values: "0x8 90000x32"}
      - {series: 'cfgserver_region_behind_milliseconds{job="a", instance="1", region="bj"}', values: "12000x40"}
    alert_rule_test:
      - {eval_time: 6m, alertname: RedisRegionCannotTakeOver, exp_alerts: []}
      - eval_time: 8m
        alertname: RedisRegionCannotTakeOver
        exp_alerts:
          - exp_labels: {job: a, region: nj, kind: region-not-ready, severity: warning}
            exp_annotations:
              summary: "a: groups without a healthy replica in region nj, which could not take them over: 2"
              page: "http://1/"
              runbook_url: "http://1/manual/trouble#region-not-ready"
      - {eval_time: 3m, alertname: RedisRegionBehind, exp_alerts: []}
      - eval_time: 5m
        alertname: RedisRegionBehind
        exp_alerts:
          - exp_labels: {job: a, region: nj, kind: region-behind, severity: warning}
            exp_annotations:
              summary: "a: a replica in region nj lags by 1m 30s"
              page: "http://1/"
              runbook_url: "http://1/manual/trouble#region-behind"
  - name: a Redis Cluster without a majority raises an alert, an election in another one does not
    interval: 15s
    input_series:
      - {series: 'cfgserver_raft_is_leader{job="a", instance="1"}', values: "1x30"}
      - {series: 'cfgserver_problems{job="a", instance="1", kind="cluster-no-majority"}', values: "1x30"}
      - {series: 'cfgserver_problems{job="a", instance="1", kind="cluster-primary-down"}', values: "1 stale"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 1m, exp_samples: &unserved [{value: 1, labels: 'ALERTS{alertname="RedisClusterSlotsUnserved", alertstate="firing", job="a", kind="cluster-no-majority", severity="critical"}'}]}
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 7m, exp_samples: *unserved}
  - name: a stuck leader, a quorum that is too high and an unprotected node raise an alert each, and one reading does not
    interval: 15s
    input_series:
      - {series: 'cfgserver_raft_is_leader{job="a", instance="1"}', values: "1x30"}
      - {series: 'cfgserver_problems{job="a", instance="1", kind="leader-stuck"}', values: "1x30"}
      - {series: 'cfgserver_problems{job="a", instance="1", kind="quorum-too-high"}', values: "1x30"}
      - {series: 'cfgserver_problems{job="a", instance="1", kind="protection-differs"}', values: "1x30"}
      - {series: 'cfgserver_raft_is_leader{job="b", instance="2"}', values: "1x30"}
      - {series: 'cfgserver_problems{job="b", instance="2", kind="leader-stuck"}', values: "_x22 1 stale"}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 7m
        exp_samples:
          - {value: 1, labels: 'ALERTS{alertname="CfgserverCannotFailOver", alertstate="firing", job="a", kind="leader-stuck", severity="critical"}'}
          - {value: 1, labels: 'ALERTS{alertname="CfgserverCannotFailOver", alertstate="firing", job="a", kind="quorum-too-high", severity="critical"}'}
          - {value: 1, labels: 'ALERTS{alertname="CfgserverProtectionDiffers", alertstate="firing", job="a", kind="protection-differs", severity="warning"}'}
  - name: each incident of a group that lasts raises one alert, and a single reading none
    interval: 15s
    input_series:
      - {series: 'cfgserver_raft_is_leader{job="a", instance="1"}', values: "1x30"}
      - {series: 'cfgserver_raft_is_leader{job="b", instance="2"}', values: "1x30"}
      - {series: 'cfgserver_problems{job="b", instance="2", kind="primary-silent"}', values: "1 stale"}
      - {series: 'cfgserver_problems{job="a", instance="1", kind="primary-silent"}', values: "1x30"}
      - {series: 'cfgserver_problems{job="a", instance="1", kind="primary-loading"}', values: "1x30"}
      - {series: 'cfgserver_problems{job="a", instance="1", kind="writes-to-replica"}', values: "1x30"}
      - {series: 'cfgserver_problems{job="a", instance="1", kind="refuses-nodes"}', values: "1x30"}
      - {series: 'cfgserver_problems{job="a", instance="1", kind="cannot-rejoin"}', values: "1x30"}
      - {series: 'cfgserver_problems{job="a", instance="1", kind="replica-stuck"}', values: "1x30"}
      - {series: 'cfgserver_problems{job="a", instance="1", kind="missing-users"}', values: "1x30"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing", job="b"}', eval_time: 1m30s, exp_samples: []}
      - expr: 'sum by (alertname, kind) (ALERTS{alertstate="firing"})'
        eval_time: 6m
        exp_samples:
          - {value: 1, labels: '{alertname="RedisClientsFail", kind="primary-silent"}'}
          - {value: 1, labels: '{alertname="RedisClientsFail", kind="primary-loading"}'}
          - {value: 1, labels: '{alertname="RedisClientsFail", kind="writes-to-replica"}'}
          - {value: 1, labels: '{alertname="RedisClientsFail", kind="refuses-nodes"}'}
          - {value: 1, labels: '{alertname="CfgserverProblem", kind="cannot-rejoin"}'}
          - {value: 1, labels: '{alertname="CfgserverProblem", kind="replica-stuck"}'}
          - {value: 1, labels: '{alertname="CfgserverProblem", kind="missing-users"}'}
