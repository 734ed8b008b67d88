{{- if .Values.tls.certManager.issuerRef }}
{{- $name := include "tidemark.name" . }}
{{- $hosts := list }}
{{- $services := list $name }}
{{- range until (int .Values.replicas) }}
{{- $services = append $services (printf "%s-%d" $name .) }}
{{- end }}
{{- range $services }}
{{- $hosts = append $hosts (printf "%s.%s.svc" . $.Release.Namespace) }}
{{- if and $.Values.external.enabled $.Values.external.domain }}
{{- $hosts = append $hosts (printf "%s.%s" . $.Values.external.domain) }}
{{- end }}
{{- end }}
{{- if .Values.external.enabled }}
{{- $hosts = concat $hosts .Values.external.hosts }}
{{- end }}
{{- $names := .Values.tls.certManager.dnsNames }}
{{- $addresses := list }}
{{- range $hosts }}
{{- if regexMatch "^[0-9.]+$|:" . }}{{ $addresses = append $addresses . }}{{ else }}{{ $names = append $names . }}{{ end }}
{{- end }}
# The certificate that brokers present to clients. They load a renewed one without a restart.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "tidemark.metadata" (list . "") | nindent 2 }}
spec:
  secretName: {{ include "tidemark.certificateSecret" . }}
  issuerRef: {{ toJson .Values.tls.certManager.issuerRef }}
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Always}
  usages: [digital signature, server auth]
  dnsNames: {{ uniq $names | toJson }}
  {{- with $addresses }}
  ipAddresses: {{ uniq . | toJson }}
  {{- end }}
{{- end }}
