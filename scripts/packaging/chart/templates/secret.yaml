{{- $auth := .Values.auth }}
{{- if not $auth.existingSecret }}
{{- $names := include "cfgserver.names" . | fromJson }}
{{- $current := (lookup "v1" "Secret" .Release.Namespace $names.full).data | default dict }}

{{- $given := dict }}
{{- range $key, $name := dict "redis-password" "redisPassword" "node-password" "nodePassword" "cluster-secret" "clusterSecret"
  "previous-cluster-secret" "previousClusterSecret" "app-password" "appPassword" "exporter-password" "exporterPassword"
  "run-password" "runPassword" }}
  {{- with get $auth $name }}
    {{- /* YAML makes 1.2345678e+07 of 12345678. */}}
    {{- if not (or (kindIs "string" .) (regexMatch "^[0-9]+$" (toString .))) }}
      {{- fail (printf "auth.%s is not a string: quote it, or pass it with --set-string" $name) }}
    {{- end }}
    {{- $_ := set $given $key (toString . | b64enc) }}
  {{- end }}
{{- end }}

{{- $data := pick $given "previous-cluster-secret" }}
{{- range list "redis-password" "node-password" "cluster-secret" }}
  {{- $_ := set $data . (get $given . | default (get $current .) | default (randAlphaNum 32 | b64enc)) }}
{{- end }}
{{- $inUse := get $current "cluster-secret" }}
{{- if and .Release.IsUpgrade $inUse (not .Values.nodes.existing) (not (has $inUse (values (pick $data "cluster-secret" "previous-cluster-secret")))) }}
  {{- fail "auth.clusterSecret has changed, and restarted nodes would reject the others: upgrade with the old secret in auth.previousClusterSecret, and then again without it" }}
{{- end }}

{{- /* Derived rather than random, so that three given values render the same Secret each time. */}}
{{- $keys := list }}
{{- if include "cfgserver.hasRunUser" . }}{{ $keys = append $keys "run-password" }}{{ end }}
{{- if include "cfgserver.hasUsers" . }}
  {{- $keys = append $keys "app-password" }}
  {{- if ((.Values.metrics).serviceMonitor).enabled }}{{ $keys = append $keys "exporter-password" }}{{ end }}
{{- end }}
{{- range $keys }}
  {{- /* Without auth.enabled, node-password need not be given. */}}
  {{- $nodePassword := eq . "run-password" | ternary "" (get $data "node-password") }}
  {{- $derived := printf "%s %s %s" . $nodePassword (get $data "cluster-secret") | sha256sum | trunc 32 | b64enc }}
  {{- $_ := set $data . (get $given . | default (get $current .) | default $derived) }}
{{- end }}
# The volumes survive an uninstall, and their data is of no use without these passwords.
apiVersion: v1
kind: Secret
{{ include "cfgserver.metadata" (list (dict "root" . "names" $names) (dict "name" $names.full "annotations" (dict "helm.sh/resource-policy" "keep"))) }}
data: {{- toYaml $data | nindent 2 }}
{{- end }}
