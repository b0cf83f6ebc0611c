# The manual is docs/start/kubernetes.md. values.schema.json refuses every key that is not described here.

# Objects are named after the release: RELEASE-nodes, RELEASE-GROUP and the Secret RELEASE. In a subchart, RELEASE-CHART takes its place.
# Changing either value later would start a second, empty installation.
nameOverride: "" # gives RELEASE-NAME, and replaces the label app.kubernetes.io/name
fullnameOverride: ""
commonLabels: {}
commonAnnotations: {}

# The cfgserver image. Build it from scripts/packaging/Containerfile and push it to your registry.
image:
  repository: cfgserver
  tag: "" # default: the chart's appVersion
  version: "" # the program's release, such as 0.9.0, if the tag does not begin with it. Otherwise it gets only the options of 0.8.0.
  digest: "" # sha256:..., replaces the tag
  pullPolicy: IfNotPresent
imagePullSecrets: [] # [{name: registry}]
clusterDomain: cluster.local

# No pod uses the Kubernetes API.
serviceAccount:
  create: false
  name: "" # default: the release's name with "create", and otherwise the namespace's default account
  annotations: {}
  automountServiceAccountToken: false

auth:
  enabled: true
  # Empty values are generated at the first install, and then kept. Tools that only render the chart, such as Argo CD,
  # would generate new ones each time: give them these three values, or an existing Secret. Quote numbers.
  redisPassword: "" # after a change, the old one stays valid until: cfgserver password drop-old --all
  nodePassword: "" # of the nodes' administrator, the user "default"
  clusterSecret: ""
  # While the cluster secret is rotated: the old one. With an existing Secret: true, and the key previous-cluster-secret.
  previousClusterSecret: ""
  # The user on the nodes for Sentinel clients, which can only read. A Job creates it.
  appUser: app
  appPassword: ""
  # Of the user "exporter" on the nodes, which the Job creates for metrics.serviceMonitor.
  exporterPassword: ""
  # Of the user "cfgserver-run" on the nodes, as which the Redis pods log in. With an existing Secret: true, and the key run-password.
  # If it is empty with an existing Secret or nodes.existing, they log in as the administrator.
  runPassword: ""
  # A Secret with the keys redis-password, node-password and cluster-secret. Without app-password, that user is not created.
  # metrics.serviceMonitor needs exporter-password.
  existingSecret: ""

tls:
  # A Secret with tls.crt, tls.key and ca.crt, as cert-manager creates it. Enables TLS for Redis and the nodes.
  existingSecret: ""

# One StatefulSet for each group. A group can override every value of "redis": maps are merged, and null unsets a value.
# Clients use the name as it is. Objects get it in lower case, with "-" for "_" and ".".
groups:
  - name: main

redis:
  image: redis:7.4-bookworm
  imagePullPolicy: ""
  command: redis-server
  # Starts the command through the image's docker-entrypoint.sh, if it has one: that loads the modules of Redis 8. Needs sh in the
  # image. Skipped if the command does not end in "-server", or if config or extraFlags have loadmodule.
  useEntrypoint: true
  replicas: 3 # instances, including the primary
  # How long a primary may go without a reply. null: 5000. A value of your own also holds for a busy primary, unless you set the next one.
  downAfterMilliseconds: null
  # The same for a primary whose host still responds, or that replies BUSY. null: 30000, or none if downAfterMilliseconds is set.
  busyDownAfterMilliseconds: null
  # Writes that WAIT has confirmed on this many replicas survive every automatic failover. 0 turns it off; null leaves it as it is.
  confirmingReplicas: null
  # Lines of redis.conf. The chart sets ports, directory, passwords and TLS. Unless you set them, it adds "appendonly yes" if there is
  # persistence and no 'save ""', and "repl-backlog-size 64mb" if neither the memory limit nor maxmemory is below 512 MiB.
  config: |
    appendonly yes
  extraFlags: [] # arguments of Redis
  acl:
    # A Secret with an ACL file, which Redis reads at its start. The file must define the user "default": with redis-password, or "off".
    existingSecret: ""
    key: users.acl
    # The user of the file that cfgserver, replicas and the exporter log in as, with redis-password. Empty for "default".
    user: ""
  persistence: true
  storage: 8Gi
  storageClass: ""
  terminationGracePeriodSeconds: 60
  # User, group and owner of the volumes. null leaves them to the platform, as OpenShift demands.
  runAsUser: 999
  resources: {}
  initResources: {} # of the chart's init containers; default: resources
  readinessProbe: {enabled: true, periodSeconds: 1}

  # "nodes" takes the values from here on too.
  # Probes take Kubernetes's timings and thresholds. The liveness probe passes while Redis loads, so a startup probe is rarely needed.
  livenessProbe: {enabled: true, initialDelaySeconds: 10, failureThreshold: 6}
  startupProbe: {enabled: false}
  # Merged over contexts that meet the "restricted" Pod Security Standard. "enabled: false" omits the context.
  podSecurityContext: {}
  containerSecurityContext: {}
  podLabels: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  # Keeps the pods on different hosts: soft, hard, or "" for no rule. A podAntiAffinity in "affinity" replaces it.
  podAntiAffinityPreset: soft
  affinity: {}
  topologySpreadConstraints: [] # without a labelSelector, a constraint selects these pods
  priorityClassName: ""
  schedulerName: ""
  pdb: {create: true, maxUnavailable: 1}
  extraArgs: [] # options of "cfgserver run"; for the nodes, of "cfgserver serve"
  extraEnvVars: []
  extraEnvVarsCM: ""
  extraEnvVarsSecret: ""
  extraVolumes: []
  extraVolumeMounts: []
  initContainers: []
  sidecars: []
  # The Service for clients. It also takes clusterIP, externalTrafficPolicy, loadBalancerClass, loadBalancerIP and
  # loadBalancerSourceRanges.
  service:
    type: ClusterIP
    nodePort: null
    annotations: {}
    ipFamilyPolicy: "" # PreferDualStack for clients of both families
    ipFamilies: []

nodes:
  count: 3
  # Addresses of nodes that already run. The chart then starts none and creates no users, and auth.nodePassword must be theirs.
  existing: []
  # Nodes that join the running cluster, as pod ordinal and unused node id: {"1": 4}. Keep the entry for as long as the node exists.
  joining: {}
  storage: 1Gi
  storageClass: ""
  # Saves the writes that a failover loses on the nodes' volumes, for "cfgserver lost". Keep maxBytes well below "storage".
  lostWrites: {enabled: true, maxBytes: 268435456}
  resources:
    requests: {cpu: 50m, memory: 64Mi}
  readinessProbe: {enabled: true, periodSeconds: 2}
  # Default: 26379, or null if redis.runAsUser is.
  # runAsUser: 26379

# The Job that creates users on the nodes. It has their security contexts, labels, node selection and priority.
usersJob:
  podAnnotations: {}
  resources: {} # default: nodes.resources

metrics:
  # Adds redis_exporter to every Redis pod, on port 9121. The nodes always serve their own metrics.
  # With auth.enabled, the container "metrics-password" gives it a changed password, and has the same resources and security context.
  enabled: false
  image:
    repository: oliver006/redis_exporter
    tag: v1.80.1
    digest: ""
    pullPolicy: IfNotPresent
  resources: {}
  containerSecurityContext: {}
  extraArgs: {} # {check-keys: "queue:*"}
  extraEnvVars: []
  # For the Prometheus Operator. Scrapes the nodes, and the exporters if they are enabled. It stays in the release's namespace, as its
  # Secrets must.
  serviceMonitor:
    enabled: false
    additionalLabels: {}
    interval: ""
    scrapeTimeout: ""
    relabelings: []
    metricRelabelings: []
  # cfgserver's alert rules. With the ServiceMonitor, they cover only this release.
  prometheusRule:
    enabled: false
    namespace: ""
    additionalLabels: {}
    rules: [] # further rules

# For Sentinel clients outside Kubernetes: HOST:PORT of each pod, in their order. Each gets a Service on that port.
outside:
  nodes: [] # ["k8s.example.com:30001", ...]
  groups: {} # {main: ["k8s.example.com:30011", ...]}
  type: NodePort # or LoadBalancer, or ClusterIP behind a gateway of your own
  annotations: {}

networkPolicy:
  enabled: false
  # With false, clients need the label "RELEASE-client: true", or a namespace with ingressNSMatchLabels.
  allowExternal: true
  ingressNSMatchLabels: {}
  # With false, the pods reach only each other and DNS.
  allowExternalEgress: true
  # With false, port 9121 is limited like the clients' ports.
  metrics: {allowExternal: true}
  # Further rules, as for nodes.existing or for instances outside the release.
  extraIngress: []
  extraEgress: []
