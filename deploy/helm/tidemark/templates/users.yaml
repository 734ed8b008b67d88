{{- $name := include "tidemark.name" . }}
{{- $users := include "tidemark.users" . | fromJson }}
{{- $recorded := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-users" $name) | dig "data" "managed" "" }}
{{- /* Where chart 0.1.0 recorded them. */}}
{{- $inherited := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-provisioning" $name) | dig "data" "users" "" }}
{{- $managed := concat (keys $users) (splitList " " $recorded) (splitList " " $inherited) | compact | uniq | sortAlpha | join " " }}
{{- if ne $managed $recorded }}
# Every user that the values have ever listed, so that neither a failed upgrade, a rollback nor a reinstall forgets to delete one.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "tidemark.metadata" (list . "-users") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
data:
  managed: {{ quote $managed }}
{{- end }}
{{- range $userName, $user := $users }}
{{- if not $user.existingSecret }}
{{- $password := lookup "v1" "Secret" $.Release.Namespace $user.secret | dig "data" "password" "" | b64dec }}
{{- $secret := list $ "Secret" (trimPrefix $name $user.secret) }}
{{- if or (not $password) (include "tidemark.isInRevision" $secret) }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "tidemark.keptMetadata" $secret | nindent 2 }}
type: kubernetes.io/basic-auth
data:
  username: {{ b64enc $userName | quote }}
  password: {{ $password | default (randAlphaNum 32) | b64enc | quote }}
{{- end }}
{{- end }}
{{- end }}
