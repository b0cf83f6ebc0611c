{{- $names := include "cfgserver.names" . | fromJson }}
{{- $auth := .Values.auth }}
{{- $hasTls := (.Values.tls).existingSecret }}
{{- $metrics := .Values.metrics | default dict }}
{{- $reloadsExporter := include "cfgserver.reloadsExporter" . }}
{{- $exporterScheme := empty $hasTls | ternary "redis" "rediss" }}
{{- $taken := list "nodes" "nodes-pods" }}
{{- $outsideGroups := (.Values.outside).groups | default dict }}
{{- $unknown := $outsideGroups }}
{{- range .Values.groups }}{{ $unknown = omit $unknown .name }}{{ end }}
{{- if $unknown }}{{ fail (printf "outside.groups: there is no group %s" (keys $unknown | first)) }}{{ end }}
{{- $addresses := (.Values.outside).nodes | default list }}
{{- range $outsideGroups }}{{ $addresses = concat $addresses . }}{{ end }}
{{- if ne (len $addresses) (len (uniq $addresses)) }}{{ fail "outside: two pods have the same address" }}{{ end }}
{{- range .Values.groups }}
{{- $component := include "cfgserver.component" .name }}
{{- $own := list $component (printf "%s-pods" $component) }}
{{- if or (has (first $own) $taken) (has (last $own) $taken) }}
  {{- fail (printf "group %q: the nodes or another group have a Service with this name, or with this name and -pods" .name) }}
{{- end }}
{{- $taken = concat $taken $own }}
{{- $redis := mergeOverwrite (deepCopy $.Values.redis) (deepCopy .) }}
{{- $acl := $redis.acl | default dict }}
{{- if and $acl.user (not $auth.enabled) }}
  {{- fail (printf "group %q: acl.user logs in with redis-password, so it needs auth.enabled" .name) }}
{{- end }}
{{- $hasOwnLogin := regexMatch "--nodes?-(user|password)|CFGSERVER_NODES?_(USER|PASSWORD)" (toJson (list $redis.extraArgs $redis.extraEnvVars)) }}
{{- $hasRunUser := and (not $hasOwnLogin) (include "cfgserver.hasRunUser" $) }}
{{- $part := dict "root" $ "names" $names "component" $component "values" $redis }}
{{- $name := include "cfgserver.name" $part }}
{{- $pods := printf "%s-pods.%s" $name $names.domain }}
{{- $config := include "cfgserver.redisConfig" $redis }}
{{- $initValues := set (pick $redis "containerSecurityContext") "resources" ($redis.initResources | default $redis.resources) }}
{{- $outside := get $outsideGroups .name | default list }}
{{- if and $outside (lt (len $outside) (int $redis.replicas)) }}
  {{- fail (printf "outside.groups.%s needs an address for each of its %d pods" .name (int $redis.replicas)) }}
{{- end }}

{{- $checksums := dict "checksum/config" (sha256sum $config) }}
{{- /* A new password restarts the pods only if one of their programs cannot take it otherwise. A generated password never changes. */}}
{{- $needsRestart := or (not (include "cfgserver.isAtLeast" (list $ "0.9"))) (and $metrics.enabled (not $reloadsExporter)) }}
{{- if and $auth.enabled $auth.redisPassword (not $auth.existingSecret) $needsRestart }}
  {{- $_ := set $checksums "checksum/password" (printf "%s %v" $pods $auth.redisPassword | sha256sum) }}
{{- end }}

{{- $podPorts := list (dict "name" "resp" "port" 6379) }}
{{- if $metrics.enabled }}{{ $podPorts = append $podPorts (dict "name" "metrics" "port" 9121) }}{{ end }}
---
apiVersion: v1
kind: ConfigMap
{{ include "cfgserver.metadata" (list $part (dict "name" $name)) }}
data:
  redis.conf: |
    {{- $config | trim | nindent 4 }}
    dir /data
    protected-mode no
    {{- if $acl.existingSecret }}
    aclfile /run/acl/{{ $acl.key | default "users.acl" }}
    {{- end }}
    {{- if $hasTls }}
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
{{- include "cfgserver.outsideServices" (list $part $outside 6379) }}
{{ include "cfgserver.services" (list $part $podPorts (list (dict "name" "redis" "port" 6379 "targetPort" "primary"))) }}
---
apiVersion: apps/v1
kind: StatefulSet
{{ include "cfgserver.metadata" (list $part (dict "name" $name)) }}
spec:
  serviceName: {{ $name }}-pods
  {{- if not (kindIs "invalid" $redis.replicas) }}
  replicas: {{ int $redis.replicas }}
  {{- end }}
  # In order, the first pod could wait for a primary that has not been started yet.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "cfgserver.selector" $part | nindent 6 }}
  template:
    {{- include "cfgserver.podMetadata" (list $part $checksums) | nindent 4 }}
    spec:
      {{- include "cfgserver.pod" $part | nindent 6 }}
      terminationGracePeriodSeconds: {{ int $redis.terminationGracePeriodSeconds }}
      initContainers:
        - name: install
          {{- include "cfgserver.image" $ | nindent 10 }}
          command:
            - sh
            - -c
            - {{ $.Files.Get "files/install.sh" | toYaml | indent 12 | trim }}
          {{- include "cfgserver.container" $initValues | nindent 10 }}
          volumeMounts: [{name: program, mountPath: /opt/cfgserver}]
        {{- with $redis.initContainers }}{{ toYaml . | nindent 8 }}{{ end }}
        {{- /* After the user's containers, which may make the volume writable. */}}
        {{- if include "cfgserver.addsAppendOnly" $redis }}
        - name: check-aof
          {{- include "cfgserver.image" $ | nindent 10 }}
          command:
            - sh
            - -c
            - {{ $.Files.Get "files/set-aside-outdated-aof.sh" | toYaml | indent 12 | trim }}
            - sh
            - /data
            {{- range list (list "dbfilename" "dump.rdb") (list "appenddirname" "appendonlydir") (list "appendfilename" "appendonly.aof") }}
            - {{ include "cfgserver.redisSetting" (list $redis (first .)) | trimAll "\"'" | default (last .) | quote }}
            {{- end }}
          {{- include "cfgserver.container" $initValues | nindent 10 }}
          volumeMounts: [{name: data, mountPath: /data}]
        {{- end }}
      containers:
        - name: redis
          image: {{ quote $redis.image }}
          {{- with $redis.imagePullPolicy }}
          imagePullPolicy: {{ . }}
          {{- end }}
          command:
            - /opt/cfgserver/ld.so
            - --library-path
            - /opt/cfgserver
            - /opt/cfgserver/cfgserver
            - run
            - {{ quote .name }}
            - {{ printf "--node=%s" (join "," $.Values.nodes.existing | default (printf "%s.%s" $names.nodes $names.domain)) | quote }}
            - --name=$(POD_NAME).{{ $pods }}
            - --first={{ $name }}-0.{{ $pods }}
            - --members={{ $pods }}
            - --set=down-after-milliseconds={{ int ($redis.downAfterMilliseconds | default 5000) }}
            {{- if not (kindIs "invalid" $redis.busyDownAfterMilliseconds) }}
            - --set=busy-down-after-milliseconds={{ int $redis.busyDownAfterMilliseconds }}
            {{- else }}
            - --set=busy-down-after-milliseconds={{ if $redis.downAfterMilliseconds }}0{{ else }}30000{{ end }}
            {{- end }}
            {{- if not (kindIs "invalid" $redis.confirmingReplicas) }}
            - --set=confirming-replicas={{ int $redis.confirmingReplicas }}
            {{- end }}
            {{- range $ordinal, $address := $outside }}
            - "--set=outside-addresses={{ $name }}-{{ $ordinal }}.{{ $pods }}:6379={{ $address }}"
            {{- end }}
            - --forget-after=30s
            - --primary-listen=:6380
            - --http-listen=:9122
            - --grace-period={{ int $redis.terminationGracePeriodSeconds }}s
            {{- if $hasRunUser }}
            - --node-user=cfgserver-run
            - --node-password-file=/run/auth/run-password
            {{- else if $auth.enabled }}
            - --node-password-file=/run/auth/node-password
            {{- end }}
            {{- if $auth.enabled }}
            - --auth-pass-file=/run/auth/redis-password
            {{- end }}
            {{- with $acl.user }}
            - {{ printf "--auth-user=%s" . | quote }}
            {{- end }}
            {{- if $hasTls }}
            - --tls
            - --tls-ca-cert-file=/run/tls/ca.crt
            - --announce-hostnames
            {{- end }}
            {{- range $redis.extraArgs }}
            - {{ quote . }}
            {{- end }}
            - --
            {{- /* Redis exits if the entrypoint loads a module a second time. */}}
            {{- $loadsModules := regexMatch "(?im)^\\s*(--)?loadmodule\\b" (join "\n" (prepend ($redis.extraFlags | default list) $config)) }}
            {{- if and (include "cfgserver.isOn" $redis.useEntrypoint) (hasSuffix "-server" $redis.command) (not $loadsModules) }}
            - sh
            - -c
            - 'if command -v docker-entrypoint.sh >/dev/null; then exec docker-entrypoint.sh "$@"; fi; exec "$@"'
            - sh
            {{- end }}
            - {{ quote $redis.command }}
            - /etc/redis/redis.conf
            {{- range $redis.extraFlags }}
            - {{ quote . }}
            {{- end }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            {{- with $redis.extraEnvVars }}{{ toYaml . | nindent 12 }}{{ end }}
          ports: [{name: redis, containerPort: 6379}, {name: primary, containerPort: 6380}, {name: http, containerPort: 9122}]
          {{- include "cfgserver.mainContainer" (list $redis 1) | nindent 10 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: program, mountPath: /opt/cfgserver, readOnly: true}
            - {name: config, mountPath: /etc/redis, readOnly: true}
            {{- include "cfgserver.secretMounts" $ | nindent 12 }}
            {{- if $acl.existingSecret }}
            - {name: acl, mountPath: /run/acl, readOnly: true}
            {{- end }}
            {{- with $redis.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
        {{- if $metrics.enabled }}
        # No probe: a failing exporter must not take the pod out of the Service.
        - name: metrics
          image: {{ include "cfgserver.imageName" (list $metrics.image "oliver006/redis_exporter" "v1.80.1") }}
          imagePullPolicy: {{ ($metrics.image).pullPolicy | default "IfNotPresent" }}
          args:
            - --redis.addr={{ $exporterScheme }}://localhost:6379
            {{- if $hasTls }}
            # The certificate does not name localhost.
            - --skip-tls-verification
            {{- end }}
            {{- with $acl.user }}
            - {{ printf "--redis.user=%s" . | quote }}
            {{- end }}
            {{- range $option, $value := include "cfgserver.strings" (list $metrics.extraArgs) | fromYaml }}
            - {{ printf "--%s=%s" $option $value | quote }}
            {{- end }}
          {{- $env := $metrics.extraEnvVars | default list }}
          {{- if $auth.enabled }}
            {{- $env = prepend $env (dict "name" "REDIS_PASSWORD" "valueFrom" (dict "secretKeyRef" (dict "name" $names.secret "key" "redis-password"))) }}
          {{- end }}
          {{- /* The exporter starts with REDIS_PASSWORD. It reads the file only on a reload, and then prefers it. */}}
          {{- if $reloadsExporter }}
            {{- $env = append $env (dict "name" "REDIS_PASSWORD_FILE" "value" "/run/exporter/passwords.json") }}
          {{- end }}
          env: {{ toJson $env }}
          ports: [{name: metrics, containerPort: 9121}]
          {{- include "cfgserver.container" $metrics | nindent 10 }}
          {{- if $reloadsExporter }}
          volumeMounts: [{name: metrics-login, mountPath: /run/exporter, readOnly: true}]
        - name: metrics-password
          {{- include "cfgserver.image" $ | nindent 10 }}
          command:
            - sh
            - -c
            - {{ $.Files.Get "files/reload-exporter.sh" | toYaml | indent 12 | trim }}
            - sh
          args:
            - /run/auth/redis-password
            - /run/exporter/passwords.json
            - {{ urlJoin (dict "scheme" $exporterScheme "userinfo" ($acl.user | default "" | urlquery) "host" "localhost:6379") | quote }}
          {{- include "cfgserver.container" $metrics | nindent 10 }}
          volumeMounts: [{name: metrics-auth, mountPath: /run/auth, readOnly: true}, {name: metrics-login, mountPath: /run/exporter}]
          {{- end }}
        {{- end }}
        {{- with $redis.sidecars }}{{ toYaml . | nindent 8 }}{{ end }}
      volumes:
        - {name: program, emptyDir: {}}
        - {name: config, configMap: {name: {{ $name }}}}
        {{- include "cfgserver.secretVolumes" (list $part (list "redis-password" (empty $hasRunUser | ternary "node-password" "run-password")) (not $auth.enabled)) | nindent 8 }}
        {{- if $reloadsExporter }}
        {{- /* Unlike "auth", it has no password for the nodes, and is readable in a pod without fsGroup. */}}
        - {name: metrics-auth, secret: {secretName: {{ quote $names.secret }}, items: [{key: redis-password, path: redis-password}]}}
        - {name: metrics-login, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
        {{- end }}
        {{- with $acl.existingSecret }}
        - {name: acl, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
        {{- end }}
        {{- if not $redis.persistence }}
        - {name: data, emptyDir: {}}
        {{- end }}
        {{- with $redis.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  {{- if $redis.persistence }}
  {{- include "cfgserver.volumeClaim" $redis | nindent 2 }}
  {{- end }}
{{- end }}
