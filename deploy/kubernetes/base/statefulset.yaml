apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: bitacora
  labels:
    app.kubernetes.io/component: node
spec:
  serviceName: bitacora-peers
  # To change the number: docs/kubernetes.md. Before you reduce it, run `bitacora cluster remove`.
  replicas: 3
  # Starts all pods at once. The initial members bootstrap the cluster together, and none is ready
  # before that.
  # If pods started one by one, the second would wait for the first to be ready, and the first for
  # the second to start.
  podManagementPolicy: Parallel
  # A new pod must be ready for this long before the next one is replaced. Before Kubernetes 1.37, this
  # and maxUnavailable do not hold for parallel pods: apply changes only while all nodes are healthy.
  minReadySeconds: 10
  revisionHistoryLimit: 5
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      maxUnavailable: 1
  # Volumes are deleted only manually.
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: bitacora
      app.kubernetes.io/component: node
  template:
    metadata:
      labels:
        app.kubernetes.io/component: node
      annotations:
        kubectl.kubernetes.io/default-container: bitacora
    spec:
      serviceAccountName: bitacora
      automountServiceAccountToken: false
      # With service links, the kubelet would set BITACORA_PORT and similar variables for the
      # service `bitacora`. They look like node options. The node ignores them, but it is clearer
      # without them.
      enableServiceLinks: false
      # Longer than the preStop hook below and drain_timeout_ms together.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        # Never runs two of three nodes on one machine. When a machine is drained, its pod waits for
        # another free machine. If the pod moved to a machine with another node, it would stay there
        # after the drain, and a failure of that machine would stop the cluster.
        - maxSkew: 1
          minDomains: 3
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          # Ignores machines whose taints exclude these pods.
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: bitacora
              app.kubernetes.io/component: node
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: bitacora
              app.kubernetes.io/component: node
      containers:
        - name: bitacora
          # There is no public image. Build it from the Dockerfile and push it to your registry.
          image: images.example.com/bitacora:0.1.0
          imagePullPolicy: IfNotPresent
          args: [serve]
          envFrom:
            - configMapRef:
                name: bitacora
          # $(NAME) works only for variables defined above it.
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: BITACORA_NODE_ID
              value: $(POD_NAME)
            - name: BITACORA_LISTEN
              value: 0.0.0.0:5000
            - name: BITACORA_CLUSTER_SECRET_FILE
              value: /etc/bitacora/cluster.secret
            - name: BITACORA_ADVERTISE
              value: http://$(POD_NAME).bitacora-peers.$(POD_NAMESPACE).svc:5000
            # The initial members of the cluster, used once at the first start. Never change this
            # list, not even when the cluster grows: pods that are not in it join the cluster.
            - name: BITACORA_PEERS
              value: "\
                bitacora-0=http://bitacora-0.bitacora-peers.$(POD_NAMESPACE).svc:5000,\
                bitacora-1=http://bitacora-1.bitacora-peers.$(POD_NAMESPACE).svc:5000,\
                bitacora-2=http://bitacora-2.bitacora-peers.$(POD_NAMESPACE).svc:5000"
            # The first address is the service for clients: pods that are not initial members join
            # through it. The others are pods 3 and 4, which need not exist. The initial members
            # query them before they bootstrap a cluster. If all initial members lost their volumes
            # while these pods still run, the cluster still exists, and a second one must not be
            # bootstrapped.
            - name: BITACORA_JOIN
              value: "\
                http://bitacora.$(POD_NAMESPACE).svc:5000,\
                http://bitacora-3.bitacora-peers.$(POD_NAMESPACE).svc:5000,\
                http://bitacora-4.bitacora-peers.$(POD_NAMESPACE).svc:5000"
            - name: BITACORA_DATA_DIR
              value: /var/lib/bitacora
            # Names the sender in traces. Traces are sent only if OTEL_EXPORTER_OTLP_ENDPOINT is
            # set.
            - name: OTEL_SERVICE_NAME
              value: bitacora
            - name: OTEL_RESOURCE_ATTRIBUTES
              value: service.namespace=$(POD_NAMESPACE),k8s.namespace.name=$(POD_NAMESPACE),k8s.pod.name=$(POD_NAME)
          ports:
            - name: http
              containerPort: 5000
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          # A node does not respond while it replays its log at startup. It has ten minutes for
          # that, and the other probes start afterwards. A node that waits for other initial members
          # does respond, so it is not restarted. The kubelet does not verify certificates.
          startupProbe:
            httpGet:
              path: /livez
              port: http
              scheme: HTTPS
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          # Checks only that the process works, not that there is a majority: a restart would not
          # bring back other nodes.
          livenessProbe:
            httpGet:
              path: /livez
              port: http
              scheme: HTTPS
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A ready node has caught up and has a leader with a quorum. The service `bitacora`
          # sends clients only to ready nodes.
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
              scheme: HTTPS
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          lifecycle:
            # Runs before SIGTERM, while the node still serves requests. First it transfers
            # leadership to another node, with the admin token of the cluster secret. Then the node
            # keeps serving until every machine knows that this pod is terminating. The hook does
            # not remove the member, because it cannot distinguish a restart from a permanent
            # removal.
            preStop:
              exec:
                command:
                  [/usr/local/bin/bitacora, cluster, transfer, --if-leader, --timeout, 20s, --linger, 5s]
          resources:
            requests:
              cpu: 250m
              memory: 256Mi
              ephemeral-storage: 64Mi
            # No CPU limit: a throttled leader looks like a failed one. A node sizes itself by the
            # memory limit: keys and values may take a quarter of it (docs/limits.md).
            limits:
              memory: 1Gi
              ephemeral-storage: 256Mi
          volumeMounts:
            - name: data
              mountPath: /var/lib/bitacora
            - name: secret
              mountPath: /etc/bitacora
              readOnly: true
      volumes:
        # Created manually (docs/kubernetes.md), so that no repository contains it. If it changes,
        # the nodes need no restart.
        - name: secret
          secret:
            secretName: bitacora
            # Only for the group that fsGroup names.
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        # Only one pod can use the volume. ReadWriteOnce would allow several pods on one machine.
        accessModes: [ReadWriteOncePod]
        resources:
          requests:
            storage: 10Gi
