{{- $name := include "tidemark.name" . -}}
# The bootstrap address: any broker that is ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "tidemark.metadata" (list . "") | nindent 2 }}
spec:
  selector:
    {{- include "tidemark.selector" . | nindent 4 }}
  ports:
    - {name: data, port: 9092, targetPort: data}
    - {name: http, port: 9644, targetPort: http}
---
# The StatefulSet's headless Service, through which Prometheus finds all pods.
apiVersion: v1
kind: Service
metadata:
  {{- include "tidemark.metadata" (list . "-nodes") | nindent 2 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "tidemark.selector" . | nindent 4 }}
  ports:
    - {name: http, port: 9644, targetPort: http}
{{- range $ordinal := until (int .Values.replicas) }}
---
# The broker's advertised address. Unlike a pod's IP address it survives a restart, so DNS caches are never stale.
apiVersion: v1
kind: Service
metadata:
  {{- include "tidemark.metadata" (list $ (printf "-%d" $ordinal)) | nindent 2 }}
spec:
  # A broker becomes ready only after the others have reached it.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $name }}-{{ $ordinal }}
  ports:
    - {name: data, port: 9092, targetPort: data}
{{- end }}
