# For clients: connects to any ready node. Followers forward writes to the leader.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "bitacora.name" . }}
  labels:
    {{- include "bitacora.labels" (list . "clients") | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "bitacora.selector" . | nindent 4 }}
    # Without this label, a pod that is about to be removed gets no more clients.
    bitacora-serving: "true"
  ports:
    - name: http
      port: {{ .Values.service.port }}
      targetPort: http
      appProtocol: https
