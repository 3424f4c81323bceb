apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "bitacora.name" . }}
  labels:
    {{- include "bitacora.labels" (list . "node") | nindent 4 }}
data:
  {{- /* The StatefulSet refers to these variables, so they must exist. */}}
  {{- range $name, $value := merge (deepCopy .Values.options) (dict "BITACORA_ALLOWED_HOSTS" "" "OTEL_RESOURCE_ATTRIBUTES" "") }}
  {{- /* Helm reads large numbers as floats, and would print them with an exponent. */}}
  {{ $name }}: {{ kindIs "float64" $value | ternary (toJson $value) (toString $value) | quote }}
  {{- end }}
