{{/*
"helm upgrade --reuse-values" leaves out the defaults of every value that the installed chart did not have. So a missing value must
render like its default in values.yaml, which scripts/lib/chart checks.

Most templates take a "part": a dict with the root context ("root"), the result of cfgserver.names ("names"), and for pods and their
objects the component's name ("component") and its values ("values").
*/}}

{{/* Returns the names of the release as JSON. */}}
{{- define "cfgserver.names" -}}
{{- $release := .Release.Name }}
{{- $isSubchart := contains "/charts/" .Template.BasePath }}
{{- $app := .Values.nameOverride | default (ternary .Chart.Name "cfgserver" $isSubchart) }}
{{- $full := .Values.fullnameOverride | default (ternary (printf "%s-%s" $release $app) $release (or $isSubchart (not (empty .Values.nameOverride)))) }}
{{- if ne $full $release }}
  {{- /* An installation that is named after the release alone keeps its names: new ones would leave its volumes behind. */}}
  {{- $isRunning := false }}
  {{- range prepend (.Values.groups | default list) (dict "name" "nodes") }}
    {{- $found := lookup "apps/v1" "StatefulSet" $.Release.Namespace (printf "%s-%s" $release (include "cfgserver.component" .name)) }}
    {{- $selector := dig "spec" "selector" "matchLabels" dict $found }}
    {{- if and (eq (get $selector "app.kubernetes.io/name") "cfgserver") (include "cfgserver.isOwn" (list $ $found)) }}
      {{- $isRunning = true }}
    {{- end }}
  {{- end }}
  {{- if or .Values.fullnameOverride .Values.nameOverride }}
    {{- if $isRunning }}
      {{- fail (printf "the installed objects are named %s-*, and renaming them to %s-* would leave their volumes behind: unset nameOverride and fullnameOverride" $release $full) }}
    {{- end }}
  {{- else }}
    {{- $kept := lookup "v1" "Secret" .Release.Namespace $release }}
    {{- if or $isRunning (and (dig "data" "cluster-secret" "" $kept) (include "cfgserver.isOwn" (list . $kept))) }}
      {{- $full = $release }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if and (eq $full $release) (not .Values.nameOverride) }}
  {{- $app = "cfgserver" }}
{{- end }}
{{- $domain := printf "%s.svc.%s" .Release.Namespace .Values.clusterDomain }}
{{- toJson (dict "full" $full "app" $app "nodes" (printf "%s-nodes" $full) "secret" (.Values.auth.existingSecret | default $full) "domain" $domain) }}
{{- end }}

{{/* Takes the root context and an installed object. Empty if another alias of the chart has made the object. */}}
{{- define "cfgserver.isOwn" -}}
{{- $chart := dig "metadata" "labels" "helm.sh/chart" "" (last .) }}
{{- if or (not $chart) (regexMatch (printf "^%s-[0-9]+\\.[0-9]" (first .).Chart.Name) $chart) }}true{{ end }}
{{- end }}

{{/* Takes the name of a group, such as my_Master, and returns it as Kubernetes allows it in the names of objects. */}}
{{- define "cfgserver.component" -}}
{{- lower . | replace "_" "-" | replace "." "-" }}
{{- end }}

{{/* The name of a part's StatefulSet. Kubernetes appends 11 characters to it in a label of at most 63. */}}
{{- define "cfgserver.name" -}}
{{- $name := printf "%s-%s" .names.full .component }}
{{- if gt (len $name) 52 }}
  {{- fail (printf "the name %s has more than 52 characters: shorten the release or the group, or set fullnameOverride" $name) }}
{{- end }}
{{- $name }}
{{- end }}

{{/* Takes a switch that is on by default. Empty if it is off. */}}
{{- define "cfgserver.isOn" -}}
{{- if ne (toString .) "false" }}true{{ end }}
{{- end }}

{{/* Takes defaults and a map of the user's. Returns them merged, without nulls and "enabled"; nothing if "enabled" is false. */}}
{{- define "cfgserver.merged" -}}
{{- $merged := mergeOverwrite (deepCopy (first .)) (deepCopy (last . | default dict)) }}
{{- range $key, $value := $merged }}
  {{- if kindIs "invalid" $value }}{{ $_ := unset $merged $key }}{{ end }}
{{- end }}
{{- if include "cfgserver.isOn" $merged.enabled }}{{ toYaml (omit $merged "enabled") }}{{ end }}
{{- end }}

{{/* Takes maps of labels or annotations, of which the later ones win. Kubernetes refuses values that are not strings. */}}
{{- define "cfgserver.strings" -}}
{{- $strings := dict }}
{{- range . }}
  {{- range $key, $value := . }}
    {{- if not (kindIs "invalid" $value) }}{{ $_ := set $strings $key (ternary (toString $value) (toJson $value) (kindIs "string" $value)) }}{{ end }}
  {{- end }}
{{- end }}
{{- if $strings }}{{ toYaml $strings }}{{ end }}
{{- end }}

{{/* Takes a map of fields, and returns those that are not empty. */}}
{{- define "cfgserver.given" -}}
{{- $given := dict }}
{{- range $key, $value := . }}
  {{- if $value }}{{ $_ := set $given $key $value }}{{ end }}
{{- end }}
{{- if $given }}{{ toYaml $given }}{{ end }}
{{- end }}

{{/* The labels that select a part's pods. They cannot change in an installed StatefulSet. */}}
{{- define "cfgserver.selector" -}}
app.kubernetes.io/name: {{ .names.app | quote }}
app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
{{- with .component }}
app.kubernetes.io/component: {{ quote . }}
{{- end }}
{{- end }}

{{/* Takes a part, and a dict with the object's "name", and optionally its "namespace", "labels" and "annotations". */}}
{{- define "cfgserver.metadata" -}}
{{- $root := (first .).root }}
{{- $object := last . }}
{{- $standard := dict "app.kubernetes.io/version" $root.Chart.AppVersion "app.kubernetes.io/managed-by" $root.Release.Service
      "helm.sh/chart" (printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_") }}
{{- $selector := include "cfgserver.selector" (first .) | fromYaml -}}
metadata:
  name: {{ quote $object.name }}
  namespace: {{ $object.namespace | default $root.Release.Namespace | quote }}
  labels: {{- include "cfgserver.strings" (list $standard $root.Values.commonLabels $object.labels $selector) | nindent 4 }}
  {{- with include "cfgserver.strings" (list $root.Values.commonAnnotations $object.annotations) }}
  annotations: {{- . | nindent 4 }}
  {{- end }}
{{- end }}

{{/* Takes the values of an image, its default repository and its default tag. A digest replaces the tag. */}}
{{- define "cfgserver.imageName" -}}
{{- $image := first . | default dict }}
{{- $version := ternary (printf "@%v" $image.digest) (printf ":%v" ($image.tag | default (last .))) (not (empty $image.digest)) }}
{{- print ($image.repository | default (index . 1)) $version | quote }}
{{- end }}

{{- define "cfgserver.image" -}}
image: {{ include "cfgserver.imageName" (list .Values.image "" .Chart.AppVersion) }}
{{- with .Values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
{{- end }}

{{/* Takes the root context. Empty unless the chart creates users on the nodes. */}}
{{- define "cfgserver.hasUsers" -}}
{{- if and .Values.auth.enabled (not .Values.nodes.existing) }}true{{ end }}
{{- end }}

{{/* Takes the root context. Empty unless the Job gives auth.redisPassword to the instances. */}}
{{- define "cfgserver.setsPasswords" -}}
{{- $isChosen := and .Values.auth.redisPassword (not .Values.auth.existingSecret) }}
{{- if and $isChosen (include "cfgserver.hasUsers" .) (include "cfgserver.isAtLeast" (list . "0.9")) }}true{{ end }}
{{- end }}

{{/*
Takes the root context. Empty unless a container gives the exporter a changed password. That needs redis_exporter 1.69, with the
chart's login, and with plain HTTP on its usual port. A tag without a version counts as recent.
*/}}
{{- define "cfgserver.reloadsExporter" -}}
{{- $metrics := .Values.metrics | default dict }}
{{- $named := ($metrics.image).version | default ($metrics.image).tag | default "" }}
{{- $isRecent := semverCompare ">=1.69" (regexFind "^[0-9]+\\.[0-9]+" (toString $named | trimPrefix "v") | default "1.69") }}
{{- $options := keys ($metrics.extraArgs | default dict) }}
{{- range $metrics.extraEnvVars }}{{ $options = append $options .name }}{{ end }}
{{- $hasOwnAccess := regexMatch "(?i)redis.(addr|user|password)|listen.address|tls.server|basic.auth" (join " " $options) }}
{{- if and $metrics.enabled .Values.auth.enabled $isRecent (not $hasOwnAccess) (include "cfgserver.isAtLeast" (list . "0.9")) }}true{{ end }}
{{- end }}

{{/* Takes the root context and a release. Empty unless the image has the options of that release. An unknown image counts as 0.8. */}}
{{- define "cfgserver.isAtLeast" -}}
{{- $root := first . }}
{{- $image := $root.Values.image }}
{{- $named := $image.version | default $image.tag | default (empty $image.digest | ternary $root.Chart.AppVersion "") }}
{{- $version := regexFind "^[0-9]+\\.[0-9]+" (toString $named | trimPrefix "v") | default "0.8" }}
{{- if semverCompare (print ">=" (last .)) $version }}true{{ end }}
{{- end }}

{{/*
Takes the root context. Empty unless the Redis pods log in on the nodes as cfgserver-run. They do so without auth.enabled too, or they
could not hand over in the rolling update that turns it on.
*/}}
{{- define "cfgserver.hasRunUser" -}}
{{- if or .Values.auth.runPassword (not (or .Values.auth.existingSecret .Values.nodes.existing)) }}true{{ end }}
{{- end }}

{{/* Takes a part's values with "storage" and "storageClass". An installed StatefulSet refuses any change here, even of labels. */}}
{{- define "cfgserver.volumeClaim" -}}
volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: {{ required "a volume needs a size: set storage" .storage }}}}
      {{- with .storageClass }}
      storageClassName: {{ eq . "-" | ternary "" . | quote }}
      {{- end }}
{{- end }}
