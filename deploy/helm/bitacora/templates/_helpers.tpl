{{/* The name of the StatefulSet and of most other objects. Pod names add up to 3 characters. */}}
{{- define "bitacora.name" -}}
{{- $name := ternary .Release.Name (printf "%s-bitacora" .Release.Name) (contains "bitacora" .Release.Name) -}}
{{- /* Unlike that of a release, the name of a service begins with a letter and has no dot. */ -}}
{{- $name = regexReplaceAll "^([0-9])" $name "r${1}" | replace "." "-" | trunc 40 | trimAll "-" -}}
{{- .Values.fullnameOverride | default $name -}}
{{- end }}

{{- define "bitacora.selector" -}}
app.kubernetes.io/name: bitacora
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: node
{{- end }}

{{/* Takes a list: the root context, and the component. */}}
{{- define "bitacora.labels" -}}
{{- $root := first . -}}
app.kubernetes.io/name: bitacora
app.kubernetes.io/instance: {{ $root.Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
app.kubernetes.io/managed-by: {{ $root.Release.Service }}
helm.sh/chart: {{ $root.Chart.Name }}-{{ $root.Chart.Version | replace "+" "_" }}
{{- with $root.Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "bitacora.podSecurityContext" -}}
{{- if .Values.podSecurityContext.enabled -}}
securityContext:
  {{- omit .Values.podSecurityContext "enabled" | toYaml | nindent 2 }}
{{- end -}}
{{- end }}

{{- define "bitacora.image" -}}
{{- with .Values.image -}}
{{ .repository }}{{ if .digest }}@{{ .digest }}{{ else }}:{{ .tag | default $.Chart.AppVersion }}{{ end }}
{{- end -}}
{{- end }}

{{/* Takes a list: the root context, and the ordinal of a pod. */}}
{{- define "bitacora.url" -}}
{{- $name := include "bitacora.name" (first .) -}}
http://{{ $name }}-{{ last . }}.{{ $name }}-peers.$(POD_NAMESPACE).svc:5000
{{- end }}

{{/* Takes a list: the root context, the topology key, and whether pods must differ in it. */}}
{{- define "bitacora.spread" -}}
- maxSkew: 1
  topologyKey: {{ index . 1 }}
  {{- if last . }}
  minDomains: 3
  whenUnsatisfiable: DoNotSchedule
  {{- else }}
  whenUnsatisfiable: ScheduleAnyway
  {{- end }}
  nodeTaintsPolicy: Honor
  labelSelector:
    matchLabels:
      {{- include "bitacora.selector" (first .) | nindent 6 }}
{{- end }}

{{/* A pod that runs the CLI once. Takes a list: the root context, host:port of nodes, and arguments. */}}
{{- define "bitacora.commandPod" -}}
{{- $root := first . -}}
{{- $values := $root.Values -}}
restartPolicy: Never
automountServiceAccountToken: false
enableServiceLinks: false
{{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- with get $values $field }}
{{ dict $field . | toYaml }}
{{- end }}
{{- end }}
{{ include "bitacora.podSecurityContext" $root }}
containers:
  - name: bitacora
    image: {{ include "bitacora.image" $root }}
    imagePullPolicy: {{ $values.image.pullPolicy }}
    args: {{ toJson (last .) }}
    securityContext:
      {{- toYaml $values.containerSecurityContext | nindent 6 }}
    resources:
      requests: {cpu: 10m, memory: 32Mi}
      limits: {memory: 128Mi}
    env:
      - name: BITACORA_URL
        value: {{ join "," (index . 1) | quote }}
    {{- with $values.existingSecret }}
      - name: BITACORA_CLUSTER_SECRET_FILE
        value: /etc/bitacora/cluster.secret
    volumeMounts:
      - {name: secret, mountPath: /etc/bitacora, readOnly: true}
volumes:
  - name: secret
    secret: {secretName: {{ . | quote }}, defaultMode: 0440}
    {{- end }}
{{- end }}

{{/* The declared tokens, with that of Prometheus, as JSON. */}}
{{- define "bitacora.tokens" -}}
{{- $tokens := deepCopy .Values.tokens -}}
{{- if and .Values.monitoring.enabled .Values.existingSecret -}}
{{- if hasKey $tokens "prometheus" -}}
{{- fail "remove tokens.prometheus: monitoring.existingSecret declares this token" -}}
{{- end -}}
{{- $_ := set $tokens "prometheus" (dict "existingSecret" .Values.monitoring.existingSecret "metrics" true) -}}
{{- end -}}
{{- toJson $tokens -}}
{{- end }}
