# Sets nearly every value of the chart, so that each branch of its templates is rendered and validated. It is not meant to run.
nameOverride: cache
commonLabels: {team: shop, cost-centre: 12345678}
commonAnnotations: {owner: shop}
imagePullSecrets: [{name: first}, second]
serviceAccount: {create: true, annotations: {role: none}}
auth: {redisPassword: "12345678", previousClusterSecret: old, appUser: shop, runPassword: for-pods}
image: {digest: "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"}
tls: {existingSecret: certificate}
groups:
  - name: main
  - name: my_Small.cache
    persistence: false
    runAsUser: null
    useEntrypoint: false
    podAntiAffinityPreset: ""
    podSecurityContext: {enabled: false}
    livenessProbe: {enabled: false}
    pdb: {create: false}
    service: {type: ClusterIP, nodePort: null, externalTrafficPolicy: null, loadBalancerSourceRanges: null}
redis:
  imagePullPolicy: Always
  confirmingReplicas: 1
  extraFlags: [--maxmemory-policy, allkeys-lru]
  acl: {existingSecret: acl, user: manager}
  storageClass: fast
  initResources: {limits: {memory: 64Mi}}
  service:
    type: LoadBalancer
    nodePort: 30379
    annotations: {internal: true}
    ipFamilyPolicy: PreferDualStack
    externalTrafficPolicy: Local
    loadBalancerSourceRanges: [10.0.0.0/8]
  <<: &pods
    resources: {limits: {cpu: 1, memory: 1Gi}}
    readinessProbe: {timeoutSeconds: 3}
    startupProbe: {enabled: true, failureThreshold: 60}
    podSecurityContext: {supplementalGroups: [1000680000]}
    containerSecurityContext: {readOnlyRootFilesystem: false}
    podLabels: {tier: data}
    podAnnotations: {prometheus.io/port: 9121}
    nodeSelector: {disk: ssd}
    tolerations: [{key: data, operator: Exists}]
    podAntiAffinityPreset: hard
    affinity:
      nodeAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          nodeSelectorTerms: [{matchExpressions: [{key: disk, operator: Exists}]}]
    topologySpreadConstraints: [{maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: DoNotSchedule}]
    priorityClassName: high
    schedulerName: other
    pdb: {maxUnavailable: 30%}
    extraArgs: [--log-format=json]
    extraEnvVars: [{name: TZ, value: UTC}]
    extraEnvVarsCM: variables
    extraEnvVarsSecret: variables
    extraVolumes: [{name: extra, emptyDir: {}}]
    extraVolumeMounts: [{name: extra, mountPath: /extra}]
    initContainers: [{name: before, image: busybox}]
    sidecars: [{name: beside, image: busybox}]
nodes:
  count: 5
  joining: {"3": 4, "4": 5}
  runAsUser: 1000680000
  lostWrites: {maxBytes: 100000000}
  service: {type: NodePort}
  <<: *pods
usersJob:
  podAnnotations: {sidecar.istio.io/inject: "false"}
metrics:
  enabled: true
  resources: {limits: {memory: 64Mi}}
  extraArgs: {check-keys: "queue:*", include-system-metrics: true}
  extraEnvVars: [{name: TZ, value: UTC}]
  serviceMonitor:
    enabled: true
    additionalLabels: {release: prometheus}
    interval: 15s
    relabelings: [{action: labeldrop, regex: endpoint}]
  prometheusRule:
    enabled: true
    namespace: monitoring
    rules: [{alert: RedisDown, expr: redis_up == 0, annotations: {summary: "{{ $labels.pod }} is down"}}]
networkPolicy:
  enabled: true
  allowExternal: false
  ingressNSMatchLabels: {team: shop}
  allowExternalEgress: false
  extraIngress: [{from: [{ipBlock: {cidr: 10.0.0.0/8}}]}]
  extraEgress: [{to: [{ipBlock: {cidr: 10.0.0.0/8}}]}]
