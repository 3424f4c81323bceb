{{- $name := include "bitacora.name" . -}}
{{- $scheme := empty .Values.existingSecret | ternary "HTTP" "HTTPS" -}}
{{- $initialMembers := int (min 3 .Values.replicaCount) -}}
{{- $tokens := include "bitacora.tokens" . | fromJson -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "bitacora.labels" (list . "node") | nindent 4 }}
spec:
  serviceName: {{ $name }}-peers
  # To change the number: docs/kubernetes.md. Remove the members before you reduce it.
  replicas: {{ .Values.replicaCount }}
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
      {{- include "bitacora.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "bitacora.selector" . | nindent 8 }}
        bitacora-serving: "true"
        {{- with merge (dict) .Values.podLabels .Values.commonLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        kubectl.kubernetes.io/default-container: bitacora
        checksum/options: {{ toJson .Values.options | sha256sum }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ .Values.serviceAccount.name | default $name }}
      {{- range $field := list "affinity" "imagePullSecrets" "nodeSelector" "priorityClassName" "tolerations" }}
      {{- with get $.Values $field }}
      {{- dict $field . | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      automountServiceAccountToken: false
      # With service links, the kubelet would set BITACORA_PORT and similar variables for the
      # service `bitacora`. They look like node options. The node ignores them, but it is clearer
      # without them.
      enableServiceLinks: false
      # Longer than the preStop hook below and drain_timeout together.
      terminationGracePeriodSeconds: 60
      {{- include "bitacora.podSecurityContext" . | nindent 6 }}
      topologySpreadConstraints:
        # If a machine of its own is required, the pod of a drained machine waits for a free one. If
        # it moved to a machine with another node, it would stay there after the drain, and a
        # failure of that machine would stop the cluster.
        {{- include "bitacora.spread" (list . "kubernetes.io/hostname" .Values.requireDistinct.machines) | nindent 8 }}
        {{- include "bitacora.spread" (list . "topology.kubernetes.io/zone" .Values.requireDistinct.zones) | nindent 8 }}
      containers:
        - name: bitacora
          image: {{ include "bitacora.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [serve]
          envFrom:
            - configMapRef:
                name: {{ $name }}
            {{- with .Values.backup.existingSecret }}
            - secretRef:
                name: {{ . | quote }}
            {{- end }}
          # $(NAME) works only for variables defined above it.
          env:
            # For commands such as `bitacora rollback`. An emptyDir would keep `kubectl drain` from
            # evicting the pod.
            - name: TMPDIR
              value: /dev/shm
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
            {{- if .Values.existingSecret }}
            - name: BITACORA_CLUSTER_SECRET_FILE
              value: /etc/bitacora/cluster.secret
            {{- if or $tokens .Values.certificates (not .Values.options.BITACORA_CREDENTIALS_FILE) }}
            - name: BITACORA_CREDENTIALS_FILE
              value: /etc/bitacora-credentials/credentials.toml
            {{- end }}
            {{- end }}
            - name: BITACORA_ADVERTISE
              value: http://$(POD_NAME).{{ $name }}-peers.$(POD_NAMESPACE).svc:5000
            # For nodes that require no token: the names of the services and of this pod, and those
            # in the ConfigMap.
            {{- $hosts := list }}
            {{- range $host := list $name (printf "%s-peers" $name) (printf "$(POD_NAME).%s-peers" $name) }}
            {{- range $domain := list "" ".$(POD_NAMESPACE)" ".$(POD_NAMESPACE).svc" ".$(POD_NAMESPACE).svc.cluster.local" }}
            {{- $hosts = append $hosts (print $host $domain) }}
            {{- end }}
            {{- end }}
            - name: BITACORA_ALLOWED_HOSTS
              value: {{ join "," $hosts }},$(BITACORA_ALLOWED_HOSTS)
            # The initial members of the cluster, used only while their volumes are empty. The list
            # need not grow with the cluster: pods that are not in it join the cluster.
            - name: BITACORA_PEERS
              value: "\
                {{ $name }}-0={{ include "bitacora.url" (list . 0) }}
                {{- range untilStep 1 $initialMembers 1 }},\
                {{ $name }}-{{ . }}={{ include "bitacora.url" (list $ .) }}
                {{- end }}"
            # The first address is the service for clients: pods that are not initial members join
            # through it. The others are the later pods, which need not exist. The initial members
            # query them before they bootstrap a cluster. If all initial members lost their volumes
            # while these pods still run, the cluster still exists, and a second one must not be
            # bootstrapped.
            - name: BITACORA_JOIN
              value: "\
                http://{{ $name }}.$(POD_NAMESPACE).svc:{{ .Values.service.port }}
                {{- range untilStep $initialMembers (int (max 5 .Values.replicaCount)) 1 }},\
                {{ include "bitacora.url" (list $ .) }}
                {{- end }}"
            - name: BITACORA_DATA_DIR
              value: /var/lib/bitacora
            # Names the sender in traces. The attributes from the ConfigMap follow, and override these.
            - name: OTEL_RESOURCE_ATTRIBUTES
              value: service.namespace=$(POD_NAMESPACE),k8s.namespace.name=$(POD_NAMESPACE),k8s.pod.name=$(POD_NAME),$(OTEL_RESOURCE_ATTRIBUTES)
            {{- if .Values.backup.url }}
            - name: BITACORA_BACKUP_DIR
              value: {{ .Values.backup.url | quote }}
            - name: BITACORA_BACKUP_INTERVAL
              value: {{ .Values.backup.interval | quote }}
            - name: BITACORA_BACKUPS_KEPT
              value: {{ int .Values.backup.kept | quote }}
            {{- end }}
            {{- if .Values.backup.existingKeySecret }}
            - name: BITACORA_BACKUP_KEY_FILE
              value: /etc/bitacora-backup/backup.key
            {{- end }}
            {{- with and .Values.restore.enabled (.Values.restore.url | default .Values.backup.url) }}
            - name: BITACORA_RESTORE_FROM
              value: {{ quote . }}
            {{- end }}
            {{- with .Values.restore.to }}
            - name: BITACORA_RESTORE_TO
              value: {{ quote . }}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - name: http
              containerPort: 5000
          securityContext:
            {{- toYaml .Values.containerSecurityContext | nindent 12 }}
          # A node does not respond while it replays its log at startup. It has ten minutes for
          # that, and the other probes start afterwards. A node that waits for other initial members
          # does respond, so it is not restarted. The kubelet does not verify certificates.
          startupProbe:
            httpGet:
              path: /livez
              port: http
              scheme: {{ $scheme }}
            {{- toYaml .Values.startupProbe | nindent 12 }}
          # Checks only that the process works, not that there is a majority: a restart would not
          # bring back other nodes.
          livenessProbe:
            httpGet:
              path: /livez
              port: http
              scheme: {{ $scheme }}
            {{- toYaml .Values.livenessProbe | nindent 12 }}
          # A ready node has caught up and has a leader with a quorum. The service `bitacora`
          # sends clients only to ready nodes. With `bootstrap=true`, a new node is also ready if the
          # other initial members cannot start, so that a rollout goes on to correct them.
          readinessProbe:
            httpGet:
              path: /readyz?bootstrap=true
              port: http
              scheme: {{ $scheme }}
            {{- toYaml .Values.readinessProbe | nindent 12 }}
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
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/bitacora
            {{- if .Values.existingSecret }}
            - name: secret
              mountPath: /etc/bitacora
              readOnly: true
            - name: credentials
              mountPath: /etc/bitacora-credentials
              readOnly: true
            {{- end }}
            {{- if .Values.backup.existingKeySecret }}
            - name: backup-key
              mountPath: /etc/bitacora-backup
              readOnly: true
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      {{- if or .Values.existingSecret .Values.backup.existingKeySecret .Values.extraVolumes }}
      volumes:
      {{- end }}
        {{- if .Values.existingSecret }}
        # Created manually (docs/kubernetes.md), so that no repository contains it. If it changes,
        # the nodes need no restart.
        - name: secret
          secret:
            secretName: {{ .Values.existingSecret }}
            # Only for the group that fsGroup names.
            defaultMode: 0440
        # A missing Secret of one client does not stop the nodes. `bitacora doctor` reports it.
        - name: credentials
          projected:
            defaultMode: 0440
            sources:
              - configMap:
                  name: {{ $name }}-credentials
              {{- range $token, $declaration := $tokens }}
              - secret:
                  name: {{ $declaration.existingSecret | quote }}
                  optional: true
                  items: [{key: token, path: tokens/{{ $token }}}]
              {{- end }}
        {{- end }}
        {{- with .Values.backup.existingKeySecret }}
        # If it changes, the nodes need a restart.
        - name: backup-key
          secret:
            secretName: {{ quote . }}
            items: [{key: backup.key, path: backup.key}]
            defaultMode: 0440
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [{{ .Values.persistence.accessMode }}]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
