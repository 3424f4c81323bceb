{{- if .Values.networkPolicy.enabled -}}
# Clients also need a token. But an attacker who cannot reach a node cannot try a stolen one.
# Network policies do not block the kubelet's probes, which come from the pod's own machine.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "bitacora.name" . }}
  labels:
    {{- include "bitacora.labels" (list . "node") | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "bitacora.selector" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "bitacora.selector" . | nindent 14 }}
        # Clients in this namespace.
        - podSelector:
            matchLabels:
              bitacora-client: "true"
        # Clients in other namespaces. Their namespace needs a label too, which users who can only
        # create pods cannot set.
        - namespaceSelector:
            matchLabels:
              bitacora-clients: allowed
          podSelector:
            matchLabels:
              bitacora-client: "true"
      ports:
        - port: http
  egress:
    - to:
        - podSelector:
            matchLabels:
              {{- include "bitacora.selector" . | nindent 14 }}
      ports:
        - port: http
    - to:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: kube-system
        # For clusters with NodeLocal DNSCache.
        - ipBlock:
            cidr: 169.254.20.10/32
      ports:
        - port: 53
          protocol: UDP
        - port: 53
          protocol: TCP
    {{- if print .Values.backup.url .Values.restore.url .Values.options.BITACORA_BACKUP_DIR .Values.options.BITACORA_RESTORE_FROM | contains "://" }}
    {{- range .Values.networkPolicy.objectStoragePorts }}
    - ports:
        - port: {{ . }}
    {{- end }}
    {{- end }}
{{- end }}
