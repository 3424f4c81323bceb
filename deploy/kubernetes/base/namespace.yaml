apiVersion: v1
kind: Namespace
metadata:
  name: bitacora
  labels:
    # Rejects pods that request more privileges than `restricted` allows.
    pod-security.kubernetes.io/enforce: restricted
    pod-security.kubernetes.io/audit: restricted
    pod-security.kubernetes.io/warn: restricted
