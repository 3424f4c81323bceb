{{- if .Values.scaleCheck.enabled -}}
{{- $name := include "bitacora.name" . -}}
{{- $arguments := list "cluster" "ok-to-scale" -}}
{{- $nodes := list (printf "%s.%s.svc:%v" $name .Release.Namespace .Values.service.port) -}}
{{- range until (int .Values.replicaCount) }}
{{- $arguments = append $arguments (printf "%s-%d" $name .) }}
{{- $nodes = append $nodes (printf "%s-%d.%s-peers.%s.svc:5000" $name . $name $.Release.Namespace) }}
{{- end -}}
# A voter without a pod still counts for the majority, but not for the disruption budget. This is a
# hook and not a lookup, so that it also works where the chart is only rendered, as in Argo CD.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-scale-check
  labels:
    {{- include "bitacora.labels" (list . "scale-check") | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 240
  template:
    metadata:
      labels:
        {{- include "bitacora.labels" (list . "scale-check") | nindent 8 }}
        bitacora-client: "true"
    spec:
      {{- include "bitacora.commandPod" (list . $nodes $arguments) | nindent 6 }}
{{- end }}
