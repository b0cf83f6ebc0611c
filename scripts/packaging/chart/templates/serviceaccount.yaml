{{- $account := .Values.serviceAccount | default dict }}
{{- if $account.create }}
{{- $names := include "cfgserver.names" . | fromJson }}
apiVersion: v1
kind: ServiceAccount
{{ include "cfgserver.metadata" (list (dict "root" . "names" $names) (dict "name" ($account.name | default $names.full) "annotations" $account.annotations)) }}
automountServiceAccountToken: {{ $account.automountServiceAccountToken | default false }}
{{- end }}
