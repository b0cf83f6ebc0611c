{{- if not .Values.nodes.existing }}
{{- $name := printf "%s-nodes" .Release.Name }}
{{- $labels := include "cfgserver.labels" (list . "nodes") }}
{{- $peers := list }}
{{- range until (int .Values.nodes.count) }}
{{- $peers = append $peers (printf "%s-%d.%s-pods.%s:26379" $name . $name (include "cfgserver.domain" $)) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata: {name: {{ $name }}}
data:
  {{- range $ordinal, $address := $peers }}
  {{ $name }}-{{ $ordinal }}.toml: |
    {{- with get $.Values.nodes.joining (toString $ordinal) }}
    node-id = {{ int . }}
    join = "{{ $name }}:26379"
    advertise = "{{ $address }}"
    {{- else }}
    peers = "{{ join "," $peers }}"
    {{- end }}
  {{- end }}
{{ include "cfgserver.podServices" (list . "nodes" 26379) }}
---
# For Sentinel clients: any node that answers lookups.
apiVersion: v1
kind: Service
metadata: {name: {{ $name }}}
spec:
  selector: {{- $labels | nindent 4 }}
  ports: [{name: sentinel, port: 26379}, {name: http, port: 9121}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: {{ $name }}}
spec:
  serviceName: {{ $name }}-pods
  replicas: {{ .Values.nodes.count }}
  # The cluster bootstraps only when all its nodes run. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 3
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      {{- include "cfgserver.pod" (list . "nodes" 26379) | nindent 6 }}
      terminationGracePeriodSeconds: 10
      containers:
        - name: cfgserver
          image: {{ include "cfgserver.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - serve
            - --config=/etc/cfgserver/nodes/$(POD_NAME).toml
            - --data-dir=/var/lib/cfgserver/node
            - --cluster-secret-file=/run/auth/cluster-secret
            - --http-listen=0.0.0.0:9121
            {{- if .Values.auth.enabled }}
            - --initial-password-file=/run/auth/node-password
            {{- else }}
            - --protected=no
            {{- end }}
            {{- if .Values.tls.existingSecret }}
            - --tls-listen=0.0.0.0:26379
            - --tls-cert-file=/run/tls/tls.crt
            - --tls-key-file=/run/tls/tls.key
            - --tls-ca-cert-file=/run/tls/ca.crt
            - --tls-auth-clients=optional
            - --tls-peers=yes
            {{- end }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: CFGSERVER_LISTEN, value: {{ if .Values.tls.existingSecret }}""{{ else }}"0.0.0.0:26379"{{ end }}}
            {{- if .Values.auth.enabled }}
            # For "kubectl exec POD -- cfgserver status".
            - {name: CFGSERVER_NODES_PASSWORD_FILE, value: /run/auth/node-password}
            {{- end }}
          ports: [{name: sentinel, containerPort: 26379}, {name: http, containerPort: 9121}]
          readinessProbe: {httpGet: {path: /ready, port: http}, periodSeconds: 2}
          livenessProbe: {httpGet: {path: /live, port: http}, initialDelaySeconds: 10, failureThreshold: 6}
          resources: {{ toJson .Values.nodes.resources }}
          {{- include "cfgserver.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/cfgserver}
            - {name: config, mountPath: /etc/cfgserver/nodes, readOnly: true}
            {{- include "cfgserver.secretMounts" . | nindent 12 }}
      volumes:
        - {name: config, configMap: {name: {{ $name }}}}
        {{- include "cfgserver.secretVolumes" (list . "cluster-secret" "node-password") | nindent 8 }}
  {{- include "cfgserver.volumeClaim" .Values.nodes | nindent 2 }}
{{- end }}
