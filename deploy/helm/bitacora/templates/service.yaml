# For clients: connects to any ready node. Followers forward writes to the leader.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "bitacora.name" . }}
  labels:
    {{- include "bitacora.labels" (list . "clients") | nindent 4 }}
spec:
  selector:
    {{- include "bitacora.selector" . | nindent 4 }}
  ports:
    - name: http
      port: 5000
      targetPort: http
      appProtocol: https
