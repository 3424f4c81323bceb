{{- if .Values.monitoring.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "bitacora.name" . }}
  labels:
    {{- include "bitacora.labels" (list . "metrics") | nindent 4 }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  groups:
  {{- $noLinks := "the chart's rules and dashboards are symbolic links, which this checkout lacks: clone with `git -c core.symlinks=true clone`, or in WSL" }}
  {{- range list "rules/recording.yml" "rules/alerts.yml" }}
  {{- $.Files.Get . | required $noLinks | splitList "\ngroups:\n" | last | trimSuffix "\n" | nindent 2 }}
  {{- end }}
{{- end }}
