{{- if .Values.external.enabled }}
{{- $name := include "tidemark.name" . }}
{{- $external := .Values.external }}
{{- $isNodePort := eq $external.type "NodePort" }}
{{- $hasNames := not (empty (or $external.hosts $external.domain)) }}
{{- /* 0 is the bootstrap Service, and the others are node IDs. */}}
{{- range $id := until (int (add1 .Values.replicas)) }}
{{- $suffix := ternary "" (printf "-%d" (sub $id 1)) (eq $id 0) }}
{{- $annotations := deepCopy $external.annotations }}
{{- if $external.domain }}
{{- $_ := set $annotations "external-dns.alpha.kubernetes.io/hostname" (printf "%s%s.%s" $name $suffix $external.domain) }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "tidemark.metadata" (list $ (printf "%s-external" $suffix)) | nindent 2 }}
  annotations: {{ toJson $annotations }}
spec:
  type: {{ $external.type }}
  externalTrafficPolicy: {{ $external.externalTrafficPolicy | default (ternary "Cluster" "Local" (and $isNodePort $hasNames)) }}
  {{- if and (not $isNodePort) $external.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson $external.loadBalancerSourceRanges }}
  {{- end }}
  {{- if $id }}
  # A broker can lead partitions before it has caught up with all of them.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $name }}{{ $suffix }}
  {{- else }}
  selector:
    {{- include "tidemark.selector" $ | nindent 4 }}
  {{- end }}
  ports:
    - name: external
      port: {{ int $external.port }}
      targetPort: external
      {{- if $isNodePort }}
      nodePort: {{ add $external.nodePort $id }}
      {{- end }}
{{- end }}
{{- end }}
