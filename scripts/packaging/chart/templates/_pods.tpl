{{/* Returns the values of the nodes as JSON. The default user id is not in values.yaml, where its absence could also mean null. */}}
{{- define "cfgserver.nodeValues" -}}
{{- $values := deepCopy .Values.nodes }}
{{- if not (or (hasKey $values "runAsUser") (kindIs "invalid" .Values.redis.runAsUser)) }}
  {{- $_ := set $values "runAsUser" 26379 }}
{{- end }}
{{- toJson $values }}
{{- end }}

{{/* Takes a part and the chart's own annotations. Has no version label, which would restart the pods with every release of the chart. */}}
{{- define "cfgserver.podMetadata" -}}
{{- $part := first . }}
{{- $selector := include "cfgserver.selector" $part | fromYaml -}}
metadata:
  labels: {{- include "cfgserver.strings" (list $part.root.Values.commonLabels $part.values.podLabels $selector) | nindent 4 }}
  {{- with include "cfgserver.strings" (list $part.root.Values.commonAnnotations $part.values.podAnnotations (last .)) }}
  annotations: {{- . | nindent 4 }}
  {{- end }}
{{- end }}

{{/* The fields that the specs of all pods have in common. */}}
{{- define "cfgserver.pod" -}}
{{- $values := .values }}
{{- $account := .root.Values.serviceAccount | default dict }}
{{- $selector := dict "matchLabels" (include "cfgserver.selector" . | fromYaml) }}

{{- $security := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if not (kindIs "invalid" $values.runAsUser) }}
  {{- range list "runAsUser" "runAsGroup" "fsGroup" }}{{ $_ := set $security . (int64 $values.runAsUser) }}{{ end }}
{{- end }}

{{- $affinity := deepCopy ($values.affinity | default dict) }}
{{- $preset := dig "podAntiAffinityPreset" "soft" $values }}
{{- if and $preset (not $affinity.podAntiAffinity) }}
  {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
  {{- $soft := dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $term)) }}
  {{- $hard := dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term) }}
  {{- $_ := set $affinity "podAntiAffinity" (ternary $hard $soft (eq $preset "hard")) }}
{{- end }}

{{- $spread := list }}
{{- range $values.topologySpreadConstraints }}
  {{- $spread = append $spread (set (deepCopy .) "labelSelector" (.labelSelector | default $selector)) }}
{{- end }}

{{- $pullSecrets := list }}
{{- range .root.Values.imagePullSecrets }}
  {{- $pullSecrets = append $pullSecrets (ternary (dict "name" .) . (kindIs "string" .)) }}
{{- end -}}

# Service link variables (CFGSERVER_*) would be mistaken for options.
enableServiceLinks: false
automountServiceAccountToken: {{ $account.automountServiceAccountToken | default false }}
{{ include "cfgserver.given" (dict
  "serviceAccountName" ($account.name | default (ternary .names.full "" ($account.create | default false)))
  "imagePullSecrets" $pullSecrets
  "securityContext" (include "cfgserver.merged" (list $security $values.podSecurityContext) | fromYaml)
  "affinity" $affinity
  "topologySpreadConstraints" $spread
  "nodeSelector" (include "cfgserver.strings" (list $values.nodeSelector) | fromYaml)
  "tolerations" $values.tolerations
  "priorityClassName" $values.priorityClassName
  "schedulerName" $values.schedulerName) }}
{{- end }}

{{/* The fields that all containers have in common. Takes values with "resources" and "containerSecurityContext". */}}
{{- define "cfgserver.container" -}}
{{- $security := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) -}}
terminationMessagePolicy: FallbackToLogsOnError
{{ include "cfgserver.given" (dict
  "resources" .resources
  "securityContext" (include "cfgserver.merged" (list $security .containerSecurityContext) | fromYaml)) }}
{{- end }}

{{/* Probes and variable sources of a part's main container. Takes its values, and the default seconds between readiness probes. */}}
{{- define "cfgserver.mainContainer" -}}
{{- $values := first . }}
{{- $live := dict "path" "/live" "port" "http" }}
{{- $fields := dict "envFrom" list }}
{{- range $probe, $defaults := dict
  "readinessProbe" (dict "httpGet" (dict "path" "/ready" "port" "http") "periodSeconds" (last .))
  "livenessProbe" (dict "httpGet" $live "initialDelaySeconds" 10 "failureThreshold" 6)
  "startupProbe" (dict "httpGet" $live "enabled" false) }}
  {{- $_ := set $fields $probe (include "cfgserver.merged" (list $defaults (get $values $probe)) | fromYaml) }}
{{- end }}
{{- range $kind, $name := dict "configMapRef" $values.extraEnvVarsCM "secretRef" $values.extraEnvVarsSecret }}
  {{- if $name }}{{ $_ := set $fields "envFrom" (append $fields.envFrom (dict $kind (dict "name" $name))) }}{{ end }}
{{- end }}
{{- include "cfgserver.container" $values }}
{{ include "cfgserver.given" $fields }}
{{- end }}

{{- define "cfgserver.secretMounts" -}}
- {name: auth, mountPath: /run/auth, readOnly: true}
{{- if (.Values.tls).existingSecret }}
- {name: tls, mountPath: /run/tls, readOnly: true}
{{- end }}
{{- end }}

{{/* Takes a part, the keys of the Secret that its pods need, and whether they may be missing. */}}
{{- define "cfgserver.secretVolumes" -}}
- name: auth
  secret:
    secretName: {{ quote (first .).names.secret }}
    defaultMode: 0440
    items:
      {{- range index . 1 }}
      - {key: {{ . }}, path: {{ . }}}
      {{- end }}
    optional: {{ last . }}
{{- with ((first .).root.Values.tls).existingSecret }}
- {name: tls, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
{{- end }}
{{- end }}

{{/* The Services and the disruption budget of a part. Takes the part, the ports of its pods, and the ports for clients. */}}
{{- define "cfgserver.services" -}}
{{- $part := first . }}
{{- $name := include "cfgserver.name" $part }}
{{- $service := $part.values.service | default dict }}
{{- $ports := last . }}
{{- with $service.nodePort }}{{ $_ := set (first $ports) "nodePort" (int .) }}{{ end }}
---
# Pods must find each other before they are ready. This Service has one address family, so that an instance has one address.
apiVersion: v1
kind: Service
{{ include "cfgserver.metadata" (list $part (dict "name" (printf "%s-pods" $name))) }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "cfgserver.selector" $part | nindent 4 }}
  ports: {{ toJson (index . 1) }}
---
# For clients: every ready node answers lookups, and every ready Redis pod forwards to the primary.
apiVersion: v1
kind: Service
{{ include "cfgserver.metadata" (list $part (dict "name" $name "annotations" $service.annotations)) }}
spec:
  type: {{ $service.type | default "ClusterIP" }}
  selector: {{- include "cfgserver.selector" $part | nindent 4 }}
  ports: {{ toJson $ports }}
  {{- with include "cfgserver.given" (omit $service "type" "nodePort" "annotations") }}{{ . | nindent 2 }}{{ end }}
{{- if include "cfgserver.isOn" ($part.values.pdb).create }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "cfgserver.metadata" (list $part (dict "name" $name)) }}
spec:
  {{- include "cfgserver.merged" (list (dict "maxUnavailable" 1) (omit ($part.values.pdb | default dict) "create")) | nindent 2 }}
  selector:
    matchLabels: {{- include "cfgserver.selector" $part | nindent 6 }}
{{- end }}
{{- end }}
