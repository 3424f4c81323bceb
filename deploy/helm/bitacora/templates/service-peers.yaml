# Gives every pod a stable name, such as bitacora-0.bitacora-peers. For traffic between nodes, and
# for clients that need one particular node.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "bitacora.name" . }}-peers
  labels:
    {{- include "bitacora.labels" (list . "peers") | nindent 4 }}
spec:
  clusterIP: None
  # Nodes must find each other before they are ready, because no node is ready without a majority.
  publishNotReadyAddresses: true
  selector:
    {{- include "bitacora.selector" . | nindent 4 }}
  ports:
    - name: http
      port: 5000
      targetPort: http
      appProtocol: https
