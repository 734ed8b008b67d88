{{- with $label := .Values.rack.nodeLabel }}
{{- $isOnPods := and (semverCompare ">=1.35.0-0" $.Capabilities.KubeVersion.Version) (has $label (list "topology.kubernetes.io/zone" "topology.kubernetes.io/region")) }}
# The rack of each machine, for labels that Kubernetes does not copy to pods.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "tidemark.metadata" (list $ "-racks") | nindent 2 }}
data:
  machines: |
    {{- if not $isOnPods }}
    {{- range $node := (lookup "v1" "Node" "" "").items }}
    {{- with dig "metadata" "labels" $label "" $node }}
    {{ $node.metadata.name }} {{ . }}
    {{- end }}
    {{- end }}
    {{- end }}
{{- end }}
