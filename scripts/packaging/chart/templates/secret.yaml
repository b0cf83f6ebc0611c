{{- if not .Values.auth.existingSecret }}
{{- $current := (lookup "v1" "Secret" .Release.Namespace .Release.Name).data | default dict }}
{{- $auth := .Values.auth }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}
  # The volumes survive an uninstall, and their data is of no use without these passwords.
  annotations: {helm.sh/resource-policy: keep}
data:
  {{- range $key, $given := dict "redis-password" $auth.redisPassword "node-password" $auth.nodePassword "cluster-secret" $auth.clusterSecret }}
  {{ $key }}: {{ $given | toString | b64enc | default (get $current $key) | default (randAlphaNum 32 | b64enc) | quote }}
  {{- end }}
{{- end }}
