{{- $policy := .Values.networkPolicy | default dict }}
{{- if $policy.enabled }}
{{- $names := include "cfgserver.names" . | fromJson }}
{{- $part := dict "root" . "names" $names }}
{{- $own := dict "matchLabels" (include "cfgserver.selector" $part | fromYaml) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "cfgserver.metadata" (list $part (dict "name" $names.full)) }}
spec:
  podSelector: {{ toJson $own }}
  policyTypes: [Ingress, Egress]
  ingress:
    - from: [{podSelector: {{ toJson $own }}}]
    # A group's Service leads to port 6380. Sentinel clients connect to 26379 and 6379.
    - ports: [{port: 6379}, {port: 6380}, {port: 26379}, {port: 9121}{{ if (.Values.outside).nodes }}, {port: 26380}{{ end }}]
      {{- if not (include "cfgserver.isOn" $policy.allowExternal) }}
      from:
        - podSelector: {matchLabels: { {{- $names.full }}-client: "true"}}
        {{- with include "cfgserver.strings" (list $policy.ingressNSMatchLabels) }}
        - namespaceSelector:
            matchLabels: {{- . | nindent 14 }}
        {{- end }}
    {{- if include "cfgserver.isOn" ($policy.metrics).allowExternal }}
    - ports: [{port: 9121}]
    {{- end }}
      {{- end }}
    {{- with $policy.extraIngress }}{{ toYaml . | nindent 4 }}{{ end }}
  egress:
    {{- if include "cfgserver.isOn" $policy.allowExternalEgress }}
    - {}
    {{- else }}
    - to: [{podSelector: {{ toJson $own }}}]
    # OpenShift's name servers listen on 5353.
    - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}, {port: 5353, protocol: UDP}, {port: 5353, protocol: TCP}]
    {{- with $policy.extraEgress }}{{ toYaml . | nindent 4 }}{{ end }}
    {{- end }}
{{- end }}
