# Restores a backup to the volume of pod 0 of a new cluster, in a namespace where no node runs yet:
# docs/kubernetes.md. Use the same image, storage class and volume size as in your overlay.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-bitacora-0
spec:
  accessModes: [ReadWriteOncePod]
  resources:
    requests:
      storage: 10Gi
---
# The pod has the backup and its key, and needs no network: kubectl delivers the file.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: bitacora-restore
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: bitacora
      app.kubernetes.io/component: restore
  policyTypes: [Ingress, Egress]
---
apiVersion: v1
kind: Pod
metadata:
  name: restore
  labels:
    app.kubernetes.io/name: bitacora
    app.kubernetes.io/component: restore
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    seccompProfile:
      type: RuntimeDefault
  initContainers:
    # Receives the backup file. The node's image has no shell, so this needs another image with `sh`
    # and `cat`.
    - name: file
      image: busybox:1.37
      command: [sh, -c, "until [ -e /backup/all ]; do sleep 1; done"]
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
      volumeMounts:
        - name: backup
          mountPath: /backup
  containers:
    - name: bitacora
      image: images.example.com/bitacora:0.4.0
      args:
        - restore
        - /backup/file
        - --data-dir=/var/lib/bitacora
        - --node-id=bitacora-0
        - --advertise=http://bitacora-0.bitacora-peers.$(POD_NAMESPACE).svc:5000
        # For an encrypted backup, with the Secret backup-key:
        # - --backup-key-file=/etc/bitacora-backup/backup.key
      env:
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
      volumeMounts:
        - name: data
          mountPath: /var/lib/bitacora
        - name: backup
          mountPath: /backup
          readOnly: true
        - name: backup-key
          mountPath: /etc/bitacora-backup
          readOnly: true
  volumes:
    - name: data
      persistentVolumeClaim:
        claimName: data-bitacora-0
    - name: backup
      emptyDir: {}
    - name: backup-key
      secret:
        secretName: backup-key
        optional: true
        defaultMode: 0440
