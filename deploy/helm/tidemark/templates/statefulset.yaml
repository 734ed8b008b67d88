{{- $name := include "tidemark.name" . -}}
{{- $selector := include "tidemark.selector" . | fromYaml -}}
{{- $external := .Values.external -}}
{{- /* `helm upgrade --reuse-values` from a chart without these values leaves them unset. */ -}}
{{- $mirrors := .Values.mirrors | default dict -}}
{{- $sources := prepend ($mirrors.extraSecrets | default list) $mirrors.existingSourcesSecret | compact -}}
{{- $bucket := .Values.bucket | default dict -}}
{{- /* The pod template must not depend on `replicas` or the chart's version, or scaling would restart every broker. */ -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "tidemark.metadata" (list . "") | nindent 2 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ int .Values.replicas }}
  # No pod becomes ready before a majority of the controllers runs.
  podManagementPolicy: Parallel
  minReadySeconds: {{ int .Values.minReadySeconds }}
  selector:
    matchLabels: {{ toJson $selector }}
  template:
    metadata:
      labels: {{ merge (dict) $selector .Values.podLabels | toJson }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "tidemark.pod" . | nindent 6 }}
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      enableServiceLinks: false
      # Longer than `shutdown_timeout`, so that the broker can transfer leadership and close its logs.
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $selector) }}
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $term }}}]
          {{- end }}
      {{- with .Values.rack.nodeLabel }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: {{ quote . }}
          whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" (eq $.Values.rackSpread "required") }}
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {{ toJson $selector }}
      {{- end }}
      containers:
        - name: tidemark
          {{- include "tidemark.container" . | nindent 10 }}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: TIDEMARK_ADVERTISED_ADDRESS
              value: $(POD_NAME).{{ .Release.Namespace }}.svc:9092
            - name: TIDEMARK_CONTROLLERS
              value: {{ include "tidemark.controllers" . }}
            # The schema registry and the HTTP API accept these names too.
            - {name: TIDEMARK_CONSOLE_HOSTS, value: {{ include "tidemark.hosts" . | quote }}}
            {{- if $external.enabled }}
            - {name: TIDEMARK_LISTENERS, value: "external=0.0.0.0:9094"}
            - {name: EXTERNAL_TYPE, value: {{ $external.type }}}
            - {name: EXTERNAL_PORT, value: "{{ ternary $external.nodePort $external.port (eq $external.type "NodePort") | int }}"}
            - {name: EXTERNAL_HOSTS, value: {{ join " " $external.hosts | quote }}}
            - {name: EXTERNAL_DOMAIN, value: {{ quote $external.domain }}}
            - name: HOST_IP
              valueFrom: {fieldRef: {fieldPath: status.hostIP}}
            {{- end }}
            {{- with .Values.rack.nodeLabel }}
            - name: RACK
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['{{ . }}']"}}
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            {{- end }}
            {{- if $bucket.existingKeySecret }}
            - {name: TIDEMARK_BUCKET_KEY_FILE, value: /etc/tidemark/bucket/key}
            {{- end }}
            {{- if $sources }}
            - {name: TIDEMARK_SOURCES_DIR, value: /etc/tidemark/sources}
            {{- end }}
            {{- if $bucket.url }}
            {{- $own := dict "TIDEMARK_BUCKET_URL" $bucket.url "TIDEMARK_BUCKET_LAG" $bucket.lag "TIDEMARK_BUCKET_KEEP_DELETED" $bucket.keepDeleted }}
            {{- range $key, $value := merge $own ($bucket.env | default dict) }}
            {{- if not (kindIs "invalid" $value) }}
            - {name: {{ quote $key }}, value: {{ include "tidemark.value" $value | replace "$" "$$" | quote }}}
            {{- end }}
            {{- end }}
            {{- end }}
          {{- with $bucket.existingSecret }}
          envFrom: [{secretRef: {name: {{ quote . }}}}]
          {{- end }}
          {{- include "tidemark.script" (list . "start.sh") | nindent 10 }}
          args: {{ include "tidemark.flags" . }}
          ports:
            - {name: data, containerPort: 9092}
            - {name: http, containerPort: 9644}
            {{- if $external.enabled }}
            - {name: external, containerPort: 9094}
            {{- end }}
          # The HTTP port opens before log recovery, so no startup probe is needed.
          livenessProbe:
            httpGet: {path: /health/live, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Until this broker is back in every ISR and in the quorum, neither a rollout nor an eviction stops another one.
          readinessProbe:
            httpGet: {path: /health/caught-up, port: http}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 3
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            {{- include "tidemark.mounts" . | nindent 12 }}
            - {name: data, mountPath: /var/lib/tidemark}
            {{- if .Values.rack.nodeLabel }}
            - {name: racks, mountPath: /etc/tidemark/racks, readOnly: true}
            {{- end }}
            {{- if $bucket.existingKeySecret }}
            - {name: bucket-key, mountPath: /etc/tidemark/bucket, readOnly: true}
            {{- end }}
            {{- if $sources }}
            - {name: sources, mountPath: /etc/tidemark/sources, readOnly: true}
            {{- end }}
      volumes:
        {{- include "tidemark.volumes" (list . false) | nindent 8 }}
        {{- if .Values.rack.nodeLabel }}
        - {name: racks, configMap: {name: {{ $name }}-racks}}
        {{- end }}
        {{- with $bucket.existingKeySecret }}
        - name: bucket-key
          # Mode 0440.
          secret: {secretName: {{ quote . }}, items: [{key: key, path: key}], defaultMode: 288}
        {{- end }}
        {{- with $sources }}
        - name: sources
          projected:
            defaultMode: 288
            sources:
              # Optional, so that brokers still start after the Secrets of a finished migration are deleted.
              {{- range . }}
              - secret: {name: {{ quote . }}, optional: true}
              {{- end }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
