{{- $monitor := (.Values.metrics).serviceMonitor | default dict }}
{{- $rule := (.Values.metrics).prometheusRule | default dict }}
{{- if or $monitor.enabled $rule.enabled }}
{{- $names := include "cfgserver.names" . | fromJson }}
{{- $part := dict "root" . "names" $names }}
{{- /* The rules need one job for each cluster, and releases in two namespaces may have the same name. */}}
{{- $job := printf "%s/%s" .Release.Namespace $names.nodes }}
{{- $scrapesNodes := and $monitor.enabled (not .Values.nodes.existing) }}

{{- if $monitor.enabled }}
{{- $common := include "cfgserver.given" (pick $monitor "interval" "scrapeTimeout" "relabelings" "metricRelabelings") | fromYaml }}
{{- $endpoints := list }}
{{- if $scrapesNodes }}
  {{- $endpoint := set (deepCopy $common) "port" "http" }}
  {{- $_ := set $endpoint "relabelings" (prepend ($common.relabelings | default list) (dict "action" "replace" "targetLabel" "job" "replacement" $job)) }}
  {{- if .Values.auth.enabled }}
    {{- $_ = set $endpoint "basicAuth" (dict
      "username" (dict "name" (printf "%s-exporter" $names.full) "key" "username")
      "password" (dict "name" $names.secret "key" "exporter-password")) }}
  {{- end }}
  {{- with (.Values.tls).existingSecret }}
    {{- $_ = set $endpoint "scheme" "https" }}
    {{- $_ = set $endpoint "tlsConfig" (dict "ca" (dict "secret" (dict "name" . "key" "ca.crt")) "serverName" (printf "%s.%s" $names.nodes $names.domain)) }}
  {{- end }}
  {{- $endpoints = append $endpoints $endpoint }}
{{- end }}
{{- if .Values.metrics.enabled }}
  {{- $endpoints = append $endpoints (set (deepCopy $common) "port" "metrics") }}
{{- end }}
{{- if not $endpoints }}
  {{- fail "metrics.serviceMonitor has nothing to scrape with nodes.existing: set metrics.enabled" }}
{{- end }}
{{- if include "cfgserver.hasUsers" . }}
---
# A ServiceMonitor reads even the user's name from a Secret.
apiVersion: v1
kind: Secret
{{ include "cfgserver.metadata" (list $part (dict "name" (printf "%s-exporter" $names.full))) }}
data: {username: {{ b64enc "exporter" }}}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
{{ include "cfgserver.metadata" (list $part (dict "name" $names.full "labels" $monitor.additionalLabels)) }}
spec:
  selector:
    matchLabels: {{- include "cfgserver.selector" $part | nindent 6 }}
  endpoints: {{- toYaml $endpoints | nindent 4 }}
{{- end }}

{{- if $rule.enabled }}
{{- $groups := (.Files.Get "files/alerts.yml" | fromYaml).groups }}
{{- /* Without a job in each selector, two releases would record the same series and raise each other's alerts. */}}
{{- if $scrapesNodes }}
  {{- $scope := printf "{job=%q}" $job }}
  {{- range $groups }}
    {{- range .rules }}
      {{- $scoped := regexReplaceAll "\\b(instance:\\w+|job_kind:\\w+|cfgserver_\\w+)" .expr (print "${1}" $scope) | replace "(up)" (print "(up" $scope ")") }}
      {{- $_ := set . "expr" (replace "\"}{" "\", " $scoped) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- with $rule.rules }}
  {{- $groups = append $groups (dict "name" "additional" "rules" .) }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "cfgserver.metadata" (list $part (dict "name" $names.full "namespace" $rule.namespace "labels" $rule.additionalLabels)) }}
spec:
  groups: {{- toYaml $groups | nindent 4 }}
{{- end }}
{{- end }}
