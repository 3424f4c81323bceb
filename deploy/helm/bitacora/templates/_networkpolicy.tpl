{{/* The egress rules with which a pod finds the nodes by their names, and connects to them. */}}
{{- define "bitacora.egressToNodes" -}}
- to:
    - podSelector:
        matchLabels:
          {{- include "bitacora.selector" . | nindent 10 }}
  ports:
    - port: 5000
# By default, this rule has no destination, because none fits all platforms. A DNS cache on the machine
# may have any address of the range for services, and Cilium matches it with no selector or ipBlock.
- ports:
    - port: 53
      protocol: UDP
    - port: 53
      protocol: TCP
  {{- with .Values.networkPolicy.dnsServers }}
  to:
    {{- toYaml . | nindent 4 }}
  {{- end }}
# Policies see the port of the DNS pods, not that of their service. On OpenShift, it is 5353.
- to:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: openshift-dns
  ports:
    - port: 5353
      protocol: UDP
    - port: 5353
      protocol: TCP
# On Gardener, it is 8053.
- to:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: kube-system
      podSelector:
        matchLabels:
          k8s-app: kube-dns
  ports:
    - port: 8053
      protocol: UDP
    - port: 8053
      protocol: TCP
{{- end }}

{{/* The variables of `options` and `extraEnv`, as JSON. One with `valueFrom` has the value "?". */}}
{{- define "bitacora.variables" -}}
{{- $variables := deepCopy .Values.options -}}
{{- range .Values.extraEnv -}}
{{- $_ := set $variables .name (hasKey . "valueFrom" | ternary "?" .value) -}}
{{- end -}}
{{- toJson $variables -}}
{{- end }}

{{/* The directories and URLs that the nodes back up to or restore from, in one string. */}}
{{- define "bitacora.backupLocations" -}}
{{- $variables := include "bitacora.variables" . | fromJson -}}
{{ .Values.backup.url }} {{ $variables.BITACORA_BACKUP_DIR }} {{ $variables.BITACORA_RESTORE_FROM }}
{{- if .Values.restore.enabled }} {{ .Values.restore.url }}{{ end }}
{{- end }}

{{/* The egress rules for the trace collector, as a JSON list. */}}
{{- define "bitacora.egressToCollector" -}}
{{- $variables := include "bitacora.variables" . | fromJson -}}
{{- $url := $variables.OTEL_EXPORTER_OTLP_TRACES_ENDPOINT | default $variables.OTEL_EXPORTER_OTLP_ENDPOINT | default "" | lower -}}
{{- $rules := list -}}
{{- /* For a URL that comes from a Secret or an operator, or a service whose port is not that of its pods. */ -}}
{{- if .Values.monitoring.enabled -}}
{{- $rules = append $rules (include "bitacora.egressRule" (list .Values.monitoring.namespace 4318) | fromYaml) -}}
{{- end -}}
{{- with regexFind "^https?://[^/]+" $url -}}
{{- $port := regexFind ":[0-9]+$" . | trimPrefix ":" | default (hasPrefix "https" . | ternary 443 80) -}}
{{- $host := regexReplaceAll "^https?://|:[0-9]+$" . "" -}}
{{- $namespace := "" -}}
{{- if regexMatch (printf `^[^.]+\.([a-z0-9-]+\.svc(\..*)?|%s)$` $.Values.monitoring.namespace) $host -}}
{{- $namespace = index (splitList "." $host) 1 -}}
{{- end -}}
{{- $rules = append $rules (include "bitacora.egressRule" (list $namespace $port) | fromYaml) -}}
{{- end -}}
{{- uniq $rules | toJson -}}
{{- end }}

{{/* Takes a list: a namespace, or "" for any address, and a TCP port. */}}
{{- define "bitacora.egressRule" -}}
ports:
  - port: {{ last . }}
{{- with first . }}
to:
  - namespaceSelector:
      matchLabels:
        kubernetes.io/metadata.name: {{ quote . }}
{{- end }}
{{- end }}
