apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "bitacora.name" . }}
  labels:
    {{- include "bitacora.labels" (list . "node") | nindent 4 }}
spec:
  # Correct for three and for five nodes. A fixed minAvailable would be wrong after the cluster
  # grows.
  maxUnavailable: 1
  # A node that is not ready may still vote and store writes that a majority needs. So it is evicted
  # only when all other nodes are ready. AlwaysAllow would allow the eviction of two such nodes at
  # once.
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels:
      {{- include "bitacora.selector" . | nindent 6 }}
