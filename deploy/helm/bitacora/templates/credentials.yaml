{{- $tokens := dict -}}
{{- range $name, $token := include "bitacora.tokens" . | fromJson -}}
{{- $_ := set $tokens $name (set (omit $token "existingSecret") "token_file" (printf "tokens/%s" $name)) -}}
{{- end -}}
{{- if or $tokens .Values.certificates -}}
{{- $_ := required "tokens and certificates need existingSecret" .Values.existingSecret -}}
{{- if and (keys .Values.certificates | join "" | contains "*") (not (hasKey .Values.certificates "*")) -}}
{{- fail "the name of a certificate is not a pattern; add \"*\" for all other names" -}}
{{- end -}}
# The nodes reload it, so a change of rights replaces no pod.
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
