{{- if .Values.podDisruptionBudget.enabled }}
# With one broker down, two of three controllers are a majority, and two of three replicas accept writes.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "tidemark.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "tidemark.selector" . | nindent 6 }}
{{- end }}
