# The cfgserver image. Build it from scripts/packaging/Containerfile and push it to your registry.
image:
  repository: cfgserver
  tag: "" # default: the chart's appVersion
  pullPolicy: IfNotPresent
imagePullSecrets: []
clusterDomain: cluster.local

auth:
  enabled: true
  # Empty values are generated at the first install, and then kept. Tools that only render the chart, such as Argo CD,
  # would generate new ones each time: give them all three values, or an existing Secret.
  redisPassword: ""
  nodePassword: ""
  clusterSecret: ""
  # A Secret with the keys redis-password, node-password and cluster-secret.
  existingSecret: ""

tls:
  # A Secret with tls.crt, tls.key and ca.crt, as cert-manager creates it. Enables TLS for Redis and the nodes.
  existingSecret: ""

nodes:
  count: 3
  # Addresses of nodes that already run. The chart then starts none, and auth.nodePassword must be theirs.
  existing: []
  # Nodes that join the running cluster, as pod ordinal and unused node id: {"1": 4}.
  joining: {}
  storage: 1Gi
  storageClass: ""
  resources:
    requests: {cpu: 50m, memory: 64Mi}

# One StatefulSet for each group. A group can override every value of "redis".
groups:
  - name: main

redis:
  # Must have glibc 2.36 or later: a Debian image, not Alpine.
  image: redis:7.4-bookworm
  command: redis-server
  replicas: 3 # instances, including the primary
  downAfterMilliseconds: 5000
  # Writes that WAIT has confirmed on this many replicas survive every automatic failover. 0 turns it off; null leaves it as it is.
  confirmingReplicas: null
  # Lines of redis.conf. The chart sets ports, directory, passwords and TLS.
  config: |
    appendonly yes
  persistence: true
  storage: 8Gi
  storageClass: ""
  terminationGracePeriodSeconds: 60
  runAsUser: 999
  resources: {}
