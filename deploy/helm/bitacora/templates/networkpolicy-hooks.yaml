{{- if .Values.networkPolicy.enabled -}}
# The pods of `helm test` and of the scale check have the cluster secret, and need only the nodes.
# In a namespace that denies all traffic by default, this policy also lets them work.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "bitacora.name" . }}-hooks
  labels:
    {{- include "bitacora.labels" (list . "hooks") | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: bitacora
      app.kubernetes.io/instance: {{ .Release.Name | quote }}
    matchExpressions:
      - {key: app.kubernetes.io/component, operator: In, values: [test, scale-check]}
  policyTypes: [Ingress, Egress]
  egress:
    {{- include "bitacora.egressToNodes" . | nindent 4 }}
{{- end }}
