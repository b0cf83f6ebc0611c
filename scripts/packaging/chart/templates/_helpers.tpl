{{- define "cfgserver.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "cfgserver.secret" -}}
{{ .Values.auth.existingSecret | default .Release.Name }}
{{- end }}

{{- define "cfgserver.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The labels of the pods of a component. Takes the root context and the component's name. */}}
{{- define "cfgserver.labels" -}}
app.kubernetes.io/name: cfgserver
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . | quote }}
{{- end }}

{{/* What all pods have in common. Takes the root context, the component's name and its user id. */}}
{{- define "cfgserver.pod" -}}
# Service link variables (CFGSERVER_*) would be mistaken for options.
enableServiceLinks: false
automountServiceAccountToken: false
imagePullSecrets: {{ toJson (first .).Values.imagePullSecrets }}
securityContext:
  runAsNonRoot: true
  runAsUser: {{ last . }}
  runAsGroup: {{ last . }}
  fsGroup: {{ last . }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
affinity:
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: {{- include "cfgserver.labels" (initial .) | nindent 14 }}
{{- end }}

{{- define "cfgserver.containerSecurity" -}}
securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end }}

{{- define "cfgserver.secretMounts" -}}
- {name: auth, mountPath: /run/auth, readOnly: true}
{{- if .Values.tls.existingSecret }}
- {name: tls, mountPath: /run/tls, readOnly: true}
{{- end }}
{{- end }}

{{/* Takes the root context and the keys of the Secret that the pod needs. */}}
{{- define "cfgserver.secretVolumes" -}}
- name: auth
  secret:
    secretName: {{ include "cfgserver.secret" (first .) }}
    defaultMode: 0440
    items:
      {{- range rest . }}
      - {key: {{ . }}, path: {{ . }}}
      {{- end }}
    optional: {{ not (first .).Values.auth.enabled }}
{{- with (first .).Values.tls.existingSecret }}
- {name: tls, secret: {secretName: {{ . }}, defaultMode: 0440}}
{{- end }}
{{- end }}

{{/* Takes values with "storage" and "storageClass". */}}
{{- define "cfgserver.volumeClaim" -}}
volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: {{ .storage }}}}
      {{- with .storageClass }}
      storageClassName: {{ . }}
      {{- end }}
{{- end }}

{{/* The headless Service and the disruption budget of a StatefulSet. Takes the root context, the component's name and a port. */}}
{{- define "cfgserver.podServices" -}}
{{- $name := printf "%s-%s" (first .).Release.Name (index . 1) }}
---
# Pods must find each other before they are ready.
apiVersion: v1
kind: Service
metadata: {name: {{ $name }}-pods}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "cfgserver.labels" (initial .) | nindent 4 }}
  ports: [{name: resp, port: {{ last . }}}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: {{ $name }}}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "cfgserver.labels" (initial .) | nindent 6 }}
{{- end }}
