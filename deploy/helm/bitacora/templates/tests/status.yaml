{{- $name := include "bitacora.name" . -}}
{{- $service := printf "%s.%s.svc:%v" $name .Release.Namespace .Values.service.port -}}
# `helm test`: a client reaches the service, and the cluster accepts writes.
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test
  labels:
    {{- include "bitacora.labels" (list . "test") | nindent 4 }}
    bitacora-client: "true"
  annotations:
    helm.sh/hook: test
spec:
  {{- include "bitacora.commandPod" (list . (list $service) (list "status")) | nindent 2 }}
