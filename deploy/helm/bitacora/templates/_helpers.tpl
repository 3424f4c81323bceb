{{/* The name of the StatefulSet and of most other objects. Pod names add up to 3 characters. */}}
{{- define "bitacora.name" -}}
{{- $name := ternary .Release.Name (printf "%s-bitacora" .Release.Name) (contains "bitacora" .Release.Name) -}}
{{- $name | trunc 40 | trimSuffix "-" -}}
{{- end }}

{{- define "bitacora.selector" -}}
app.kubernetes.io/name: bitacora
app.kubernetes.io/instance: {{ .Release.Name }}
app.kubernetes.io/component: node
{{- end }}

{{/* Takes a list: the root context, and the component. */}}
{{- define "bitacora.labels" -}}
{{- $root := first . -}}
app.kubernetes.io/name: bitacora
app.kubernetes.io/instance: {{ $root.Release.Name }}
app.kubernetes.io/component: {{ last . }}
app.kubernetes.io/managed-by: {{ $root.Release.Service }}
helm.sh/chart: {{ $root.Chart.Name }}-{{ $root.Chart.Version }}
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
