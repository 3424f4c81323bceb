# For clients: connects to any ready node. Followers forward writes to the leader.
apiVersion: v1
kind: Service
metadata:
  name: bitacora
  labels:
    app.kubernetes.io/component: clients
spec:
  selector:
    app.kubernetes.io/name: bitacora
    app.kubernetes.io/component: node
  ports:
    - name: http
      port: 5000
      targetPort: http
      appProtocol: https
