{{- range $name, $user := include "tidemark.users" . | fromJson }}
{{- if not $user.existingSecret }}
{{- $password := lookup "v1" "Secret" $.Release.Namespace $user.secret | dig "data" "password" "" | b64dec | default (randAlphaNum 32) }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "tidemark.metadata" (list $ (trimPrefix (include "tidemark.name" $) $user.secret)) | nindent 2 }}
type: kubernetes.io/basic-auth
data:
  username: {{ b64enc $name | quote }}
  password: {{ b64enc $password | quote }}
{{- end }}
{{- end }}
