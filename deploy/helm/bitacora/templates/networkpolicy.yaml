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
      # A number, because network plugins mishandle the names of ports: OVN-Kubernetes allows all
      # ports for a name, and Cilium may use the number that another pod has under that name.
      ports:
        - port: 5000
  egress:
    {{- include "bitacora.egressToNodes" . | nindent 4 }}
    {{- $locations := include "bitacora.backupLocations" . }}
    {{- if contains "://" $locations }}
    {{- range .Values.networkPolicy.objectStoragePorts }}
    - ports:
        - port: {{ . }}
    {{- if and (eq (int .) 80) (contains "gs://" $locations) }}
    # Without Dataplane V2, GKE redirects port 80 of its metadata service before it applies policies.
    - to:
        - ipBlock:
            cidr: 169.254.169.252/32
      ports:
        - port: 988
    {{- end }}
    {{- end }}
    {{- end }}
{{- end }}
