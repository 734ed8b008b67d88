{{- if .Values.tls.enabled }}
{{- $pem := lookup "v1" "Secret" .Release.Namespace (include "tidemark.caSecret" .) | dig "data" "cluster.pem" "" | b64dec }}
{{- $secret := list . "Secret" "-cluster-ca" }}
{{- if and (not .Values.tls.existingCaSecret) (or (not $pem) (include "tidemark.isInRevision" $secret)) }}
{{- if not $pem }}
{{- /* Brokers accept a CA with this name. They need its P-256 key in PKCS #8, which is Helm's SEC 1 behind a fixed header. */}}
{{- $ca := genCAWithKey (printf "Tidemark cluster %s" (randAlphaNum 8 | lower)) 3650 (genPrivateKey "ecdsa") }}
{{- $sec1 := regexReplaceAll "-----[A-Z ]+-----|\n" $ca.Key "" | b64dec }}
{{- $pkcs8 := printf "%s%s" (b64dec "MIGTAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBHk=") $sec1 | b64enc }}
{{- $pem = printf "-----BEGIN PRIVATE KEY-----\n%s\n-----END PRIVATE KEY-----\n%s" (regexFindAll ".{1,64}" $pkcs8 -1 | join "\n") $ca.Cert }}
{{- end }}
# The cluster CA. Anyone who can read this Secret is the administrator.
apiVersion: v1
kind: Secret
metadata:
  {{- include "tidemark.keptMetadata" $secret | nindent 2 }}
data:
  cluster.pem: {{ b64enc $pem }}
{{- end }}
{{- if and $pem (not (include "tidemark.certificateSecret" .)) }}
{{- $certificates := regexFindAll "-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----" $pem -1 | join "\n" }}
{{- $published := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-ca" (include "tidemark.name" .)) | dig "data" "ca.crt" "" }}
{{- $configMap := list . "ConfigMap" "-ca" }}
{{- if or (ne $certificates (trim $published)) (include "tidemark.isInRevision" $configMap) }}
---
# The certificate that clients trust.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "tidemark.keptMetadata" $configMap | nindent 2 }}
data:
  ca.crt: |
    {{- $certificates | nindent 4 }}
{{- end }}
{{- end }}
{{- end }}
