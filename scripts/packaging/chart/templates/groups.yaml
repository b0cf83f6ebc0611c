{{- range .Values.groups }}
{{- $redis := mergeOverwrite (deepCopy $.Values.redis) . }}
{{- if or (eq .name "nodes") (not (regexMatch "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$" .name)) }}
{{- fail (printf "group %q: a name has lower-case letters, digits and dashes, and is not \"nodes\"" .name) }}
{{- end }}
{{- $name := printf "%s-%s" $.Release.Name .name }}
{{- $pods := printf "%s-pods.%s" $name (include "cfgserver.domain" $) }}
{{- $labels := include "cfgserver.labels" (list $ .name) }}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: {{ $name }}}
data:
  redis.conf: |
    {{- $redis.config | nindent 4 }}
    dir /data
    protected-mode no
    {{- if $.Values.tls.existingSecret }}
    port 0
    tls-port 6379
    tls-replication yes
    tls-auth-clients optional
    tls-cert-file /run/tls/tls.crt
    tls-key-file /run/tls/tls.key
    tls-ca-cert-file /run/tls/ca.crt
    {{- else }}
    port 6379
    {{- end }}
{{ include "cfgserver.podServices" (list $ .name 6379) }}
---
# For clients without Sentinel support: every ready pod forwards to the primary.
apiVersion: v1
kind: Service
metadata: {name: {{ $name }}}
spec:
  selector: {{- $labels | nindent 4 }}
  ports: [{name: redis, port: 6379, targetPort: primary}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: {{ $name }}}
spec:
  serviceName: {{ $name }}-pods
  replicas: {{ $redis.replicas }}
  # In order, the first pod could wait for a primary that has not been started yet.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
      annotations: {checksum/config: {{ sha256sum $redis.config }}}
    spec:
      {{- include "cfgserver.pod" (list $ .name $redis.runAsUser) | nindent 6 }}
      terminationGracePeriodSeconds: {{ $redis.terminationGracePeriodSeconds }}
      initContainers:
        - name: install
          image: {{ include "cfgserver.image" $ }}
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          command: [cp, /usr/bin/cfgserver, /opt/cfgserver/]
          {{- include "cfgserver.containerSecurity" $ | nindent 10 }}
          volumeMounts: [{name: program, mountPath: /opt/cfgserver}]
      containers:
        - name: redis
          image: {{ $redis.image }}
          command:
            - /opt/cfgserver/cfgserver
            - run
            - {{ .name | quote }}
            - --node={{ join "," $.Values.nodes.existing | default (printf "%s-nodes.%s" $.Release.Name (include "cfgserver.domain" $)) }}
            - --name=$(POD_NAME).{{ $pods }}
            - --first={{ $name }}-0.{{ $pods }}
            - --members={{ $pods }}
            - --set=down-after-milliseconds={{ int $redis.downAfterMilliseconds }}
            {{- $confirming := ternary .confirmingReplicas $.Values.redis.confirmingReplicas (hasKey . "confirmingReplicas") }}
            {{- if not (kindIs "invalid" $confirming) }}
            - --set=confirming-replicas={{ int $confirming }}
            {{- end }}
            - --forget-after=30s
            - --primary-listen=:6380
            - --http-listen=:9122
            - --grace-period={{ $redis.terminationGracePeriodSeconds }}s
            {{- if $.Values.auth.enabled }}
            - --node-password-file=/run/auth/node-password
            - --auth-pass-file=/run/auth/redis-password
            {{- end }}
            {{- if $.Values.tls.existingSecret }}
            - --tls
            - --tls-ca-cert-file=/run/tls/ca.crt
            - --announce-hostnames
            {{- end }}
            - --
            - {{ $redis.command }}
            - /etc/redis/redis.conf
          env: [{name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
          ports: [{name: redis, containerPort: 6379}, {name: primary, containerPort: 6380}, {name: http, containerPort: 9122}]
          readinessProbe: {httpGet: {path: /ready, port: http}, periodSeconds: 1}
          livenessProbe: {httpGet: {path: /live, port: http}, initialDelaySeconds: 10, failureThreshold: 6}
          resources: {{ toJson $redis.resources }}
          {{- include "cfgserver.containerSecurity" $ | nindent 10 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: program, mountPath: /opt/cfgserver, readOnly: true}
            - {name: config, mountPath: /etc/redis, readOnly: true}
            {{- include "cfgserver.secretMounts" $ | nindent 12 }}
      volumes:
        - {name: program, emptyDir: {}}
        - {name: config, configMap: {name: {{ $name }}}}
        {{- include "cfgserver.secretVolumes" (list $ "redis-password" "node-password") | nindent 8 }}
        {{- if not $redis.persistence }}
        - {name: data, emptyDir: {}}
        {{- end }}
  {{- if $redis.persistence }}
  {{- include "cfgserver.volumeClaim" $redis | nindent 2 }}
  {{- end }}
{{- end }}
