{{- $tokens := dict -}}
{{- range $name, $token := include "bitacora.tokens" . | fromJson -}}
{{- $_ := set $tokens $name (set (omit $token "existingSecret") "token_file" (printf "tokens/%s" $name)) -}}
{{- end -}}
{{- if or $tokens .Values.certificates -}}
{{- $_ := required "tokens and certificates need existingSecret" .Values.existingSecret -}}
{{- end -}}
{{- if and .Values.certificates (not (hasKey .Values.certificates "*")) -}}
{{- fail "certificates must say what all others may do, and a name is no pattern. To refuse them, add \"*\": {}. To allow them all keys, add \"*\": {read: [\"\"], write: [\"\"], metrics: true}" -}}
{{- end -}}
{{- if .Values.existingSecret -}}
# The nodes reload it, so a change of rights replaces no pod. It stays without entries, because only a
# file that lacks a token suspends it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "bitacora.name" . }}-credentials
  labels:
    {{- include "bitacora.labels" (list . "node") | nindent 4 }}
data:
  credentials.toml: |
    {{- dict "tokens" $tokens "certificates" .Values.certificates | toToml | trim | nindent 4 }}
{{- end }}
