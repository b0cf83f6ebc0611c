# Alert rules for Prometheus 2.7 and later. Each cluster is a job of its own; docs/reference/http.md describes the metrics.
#
# Numbers about the fleet come from the leader. While no node that is scraped leads, because the leadership moves or the leader
# cannot be scraped, the other nodes speak for the fleet; and a problem counts for two minutes. So an alert lasts as long as its cause.
groups:
  - name: cfgserver
    rules:
      - record: instance:fleet_speaker
        expr: >-
          cfgserver_raft_is_leader == 1
          or cfgserver_raft_is_leader unless on (job) (cfgserver_raft_is_leader == 1)
      - record: job_kind:cfgserver_problems
        expr: >-
          label_replace(max by (job) (cfgserver_groups{health="no-primary"} and on (job, instance) instance:fleet_speaker),
          "kind", "no-primary", "", "") > 0
          or max by (job, kind) (cfgserver_problems and on (job, instance) instance:fleet_speaker)

      - alert: CfgserverUnreachable
        expr: max by (job) (up) == 0 and on (job) count by (job) (max_over_time(cfgserver_build_info[7d]))
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: no node can be scraped; failover may be unavailable"
      - alert: CfgserverNoLeader
        expr: label_replace(max by (job) (cfgserver_raft_has_leader) == 0, "kind", "no-leader", "", "")
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: no leader has a majority, so failover is unavailable"
          description: &names >-
            {{ range $i, $one := query (printf "max by (name) (cfgserver_problem_example{job=%q, kind=%q})" $labels.job
            $labels.kind) | sortByLabel "name" }}{{ if $i }}, {{ else }}For example: {{ end }}{{ $one.Labels.name }}{{ end }}
          page: &page >-
            {{ with query (printf "cfgserver_ready{job=%q} == 1" $labels.job) }}http://{{ . | first | label "instance" }}/{{ end }}
          runbook_url: &runbook >-
            {{ with query (printf "cfgserver_ready{job=%q} == 1" $labels.job) }}http://{{ . | first | label "instance" }}/manual/trouble#{{ $labels.kind }}{{ end }}
      - alert: CfgserverCannotFailOver
        expr: max_over_time(job_kind:cfgserver_problems{kind=~"leader-stuck|quorum-too-high"}[2m]) > 0 and count_over_time(job_kind:cfgserver_problems[2m]) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: automatic failover is unavailable ({{ $labels.kind }}): cfgserver status"
          description: *names
          page: *page
          runbook_url: *runbook
      - alert: CfgserverProtectionDiffers
        expr: max_over_time(job_kind:cfgserver_problems{kind="protection-differs"}[2m]) > 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: nodes that are not protected, unlike the others: {{ $value }}"
          description: *names
          page: *page
          runbook_url: *runbook
      - alert: CfgserverNodeDown
        expr: >-
          label_replace(max by (job, peer) (1 - cfgserver_peer_up and on (job, instance) instance:fleet_speaker) == 1
          and on (job) max_over_time(job_kind:cfgserver_problems{kind="node-down"}[2m]) > 0, "kind", "node-down", "", "")
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: node {{ $labels.peer }} is unreachable from the other nodes"
          page: *page
          runbook_url: *runbook
      - alert: CfgserverNodeNotReady
        expr: label_replace(cfgserver_ready == 0, "kind", "node-not-ready", "", "")
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not answering lookups"
          page: *page
          runbook_url: *runbook
      - alert: CfgserverNodeStalls
        expr: label_replace(avg_over_time(cfgserver_stalled[10m]) > 0.1, "kind", "stalled", "", "")
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} stalls repeatedly: not enough CPU, or a slow disk"
          runbook_url: *runbook
      - alert: CfgserverDiskNearlyFull
        expr: label_replace(cfgserver_disk_free_bytes < 256 * 1024 * 1024, "kind", "disk-full", "", "")
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanize1024 }}B free for the data directory; the node refuses changes when the disk is full"
          runbook_url: *runbook
      - alert: RedisGroupsWithoutPrimary
        expr: max_over_time(job_kind:cfgserver_problems{kind="no-primary"}[2m]) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: groups without a primary: {{ $value }}"
          description: *names
          page: *page
          runbook_url: *runbook
      - alert: RedisGroupsRefuseWrites
        expr: >-
          label_replace(max by (job, reason) (cfgserver_groups_refusing_writes and on (job, instance) instance:fleet_speaker) > 0,
          "kind", "refuses-writes", "", "")
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: primaries that are up but refuse writes ({{ $labels.reason }}): {{ $value }}"
          description: *names
          page: *page
          runbook_url: *runbook
      - alert: RedisGroupsNearlyFull
        expr: max_over_time(job_kind:cfgserver_problems{kind="nearly-full"}[2m]) > 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: groups that cannot evict keys and are near their maxmemory: {{ $value }}"
          description: *names
          page: *page
          runbook_url: *runbook
      # Only the node that pauses knows of it, and that one is not the leader.
      - alert: RedisPrimariesPaused
        expr: cfgserver_paused_primaries > 0
        labels: {severity: critical, kind: primary-paused}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} has paused primaries that may have been replaced: {{ $value }}. If the silent hosts are down, run there: cfgserver release"
          page: *page
          runbook_url: *runbook
      # A slow command or a restart that one reading has met is no alert.
      - alert: RedisClientsFail
        expr: job_kind:cfgserver_problems{kind=~"primary-silent|primary-loading|writes-to-replica|refuses-nodes"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: clients get errors or no reply ({{ $labels.kind }}): cfgserver status"
          description: *names
          page: *page
          runbook_url: *runbook
      - alert: RedisGroupsWithOneCopy
        expr: max_over_time(job_kind:cfgserver_problems{kind="one-copy"}[2m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: groups that have no healthy replica and cannot fail over: {{ $value }}"
          description: *names
          page: *page
          runbook_url: *runbook
      - alert: RedisConfirmedWritesLessProtected
        expr: max_over_time(job_kind:cfgserver_problems{kind="confirming-replicas"}[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: groups with less protection than confirming-replicas asks, whose failover may wait: {{ $value }}"
          description: *names
          page: *page
          runbook_url: *runbook
      # An election that one reading has met is no alert.
      - alert: RedisClusterSlotsUnserved
        expr: >-
          max_over_time(job_kind:cfgserver_problems{kind=~"cluster-(no-majority|primary-down|slots-uncovered|slots-disputed|new-addresses|refuses-clients)"}[2m]) > 0
          and count_over_time(job_kind:cfgserver_problems[2m]) > 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: Redis Clusters that do not serve all their slots ({{ $labels.kind }}): {{ $value }}"
          description: *names
          page: *page
          runbook_url: *runbook
      - alert: RedisRegionCannotTakeOver
        expr: >-
          label_replace(max by (job, region) ((cfgserver_region_groups_elsewhere{region!=""} - cfgserver_region_groups_ready)
          and on (job, instance) instance:fleet_speaker) > 0
          and on (job) max_over_time(job_kind:cfgserver_problems{kind="region-not-ready"}[2m]) > 0, "kind", "region-not-ready", "", "")
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: groups without a healthy replica in region {{ $labels.region }}, which could not take them over: {{ $value }}"
          page: *page
          runbook_url: *runbook
      - alert: RedisRegionBehind
        expr: >-
          label_replace(max by (job, region) (cfgserver_region_behind_milliseconds{region!=""}
          and on (job, instance) instance:fleet_speaker) / 1000 > 60, "kind", "region-behind", "", "")
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: a replica in region {{ $labels.region }} lags by {{ $value | humanizeDuration }}"
          page: *page
          runbook_url: *runbook
      - alert: RedisFailoversGivenUp
        expr: >-
          label_replace(max by (job, reason) (increase(cfgserver_failovers_total{result="given-up"}[10m])) > 0,
          "kind", "given-up", "", "")
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: failovers or switchovers were aborted ({{ $labels.reason }}): cfgserver history"
          page: *page
          runbook_url: *runbook
      - alert: RedisWritesLost
        expr: max_over_time(job_kind:cfgserver_problems{kind=~"lost-writes|cluster-keys-lost"}[2m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: groups or shards that have lost writes in a failover or a restart: {{ $value }}. See cfgserver lost"
          description: *names
          page: *page
          runbook_url: *runbook
      - alert: CfgserverProxyFails
        expr: max_over_time(job_kind:cfgserver_problems{kind="proxy-fails"}[2m]) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: proxies that are not running or not responding, according to their agents: {{ $value }}"
          description: *names
          page: *page
          runbook_url: *runbook
      - alert: CfgserverProxyUnrouted
        expr: max_over_time(job_kind:cfgserver_problems{kind="proxy-unrouted"}[2m]) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: proxies with servers whose requests fail: {{ $value }}"
          description: *names
          page: *page
          runbook_url: *runbook
      - alert: CfgserverProxiesBehind
        expr: max_over_time(job_kind:cfgserver_problems{kind="proxy-behind"}[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: proxies that run an outdated version of a pool: {{ $value }}"
          description: *names
          page: *page
          runbook_url: *runbook
      - alert: RedisPoolsWithManyRequests
        expr: max_over_time(job_kind:cfgserver_problems{kind="many-requests"}[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: pools that exceed their requests-per-second: {{ $value }}"
          description: *names
          page: *page
          runbook_url: *runbook
      - alert: RedisJoinedPoolsStopped
        expr: max_over_time(job_kind:cfgserver_problems{kind=~"joined-(stopped|undecided)"}[2m]) > 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: joined pools whose writes do not reach the other region: {{ $value }}"
          description: *names
          page: *page
          runbook_url: *runbook
      - alert: CfgserverJoinedKeysDiffered
        expr: max_over_time(job_kind:cfgserver_problems{kind="joined-differs"}[2m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: keys of joined pools diverged without a write, which is a bug in cfgserver"
          description: *names
          page: *page
          runbook_url: *runbook
      - alert: CfgserverProblem
        expr: >-
          max_over_time(job_kind:cfgserver_problems{kind!~"no-primary|primary-paused|primary-silent|primary-loading|writes-to-replica|refuses-nodes|refuses-writes|nearly-full|one-copy|confirming-replicas|node-down|leader-stuck|quorum-too-high|protection-differs|region-.*|cluster-(no-majority|primary-down|slots-uncovered|slots-disputed|new-addresses|refuses-clients)|given-up|lost-writes|certificate|proxy-fails|proxy-unrouted|proxy-behind|many-requests|joined-(stopped|undecided|differs)|node-not-ready|stalled|many-clients|slow-subscribers|logins-denied"}[2m])
          > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.kind }} ({{ $value }}): cfgserver status"
          description: *names
          page: *page
          runbook_url: *runbook
      - alert: CfgserverManyClients
        expr: label_replace(cfgserver_clients > 0.8 * cfgserver_clients_max, "kind", "many-clients", "", "")
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} connections and will soon refuse new ones: --connections-max"
          runbook_url: *runbook
      - alert: CfgserverSlowSubscribers
        expr: label_replace(increase(cfgserver_slow_subscribers_total[10m]) > 0, "kind", "slow-subscribers", "", "")
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} disconnects subscribers that do not read their events"
          runbook_url: *runbook
      - alert: CfgserverLoginsDenied
        expr: label_replace(increase(cfgserver_denied_total{what="login"}[10m]) > 20, "kind", "logins-denied", "", "")
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} authentication failures in 10 minutes: cfgserver call ACL LOG"
          runbook_url: *runbook
      - alert: CfgserverCertificateExpires
        expr: label_replace(cfgserver_certificate_expiry_timestamp_seconds - time() < 7 * 86400, "kind", "certificate", "", "")
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the certificate in {{ $labels.option }} expires within 7 days"
          runbook_url: *runbook
