{{- /* Refuses values that would stop the brokers, lose their data or have no effect. */ -}}
{{- $name := include "tidemark.name" . -}}
{{- $flags := include "tidemark.flags" . | fromJsonArray -}}
{{- $flags = append $flags (printf "--controllers=%s" (include "tidemark.controllers" .)) -}}
{{- with .Values.settings.console_hosts }}{{ $flags = append $flags (printf "--console-hosts=%v" .) }}{{ end -}}
{{- $bucket := .Values.bucket | default dict -}}
{{- range $flag, $value := dict "url" $bucket.url "lag" $bucket.lag "keep-deleted" $bucket.keepDeleted -}}
{{- if and $bucket.url $value (not (hasKey $.Values.settings (printf "bucket_%s" (replace "-" "_" $flag)))) -}}
{{- $flags = append $flags (printf "--bucket-%s=%s" $flag $value) -}}
{{- end -}}
{{- end -}}
{{ include "tidemark.job" (list . "guard" "pre-install,pre-upgrade,pre-rollback") }}
      # The script tells by these variables which Services exist.
      enableServiceLinks: true
      containers:
        - name: guard
          {{- include "tidemark.container" . | nindent 10 }}
            - {name: NAME, value: {{ quote $name }}}
            - {name: NAMESPACE, value: {{ quote .Release.Namespace }}}
            - {name: BROKER_COUNT, value: "{{ int .Values.replicas }}"}
            - {name: CONTROLLER_COUNT, value: {{ include "tidemark.controllerCount" . | quote }}}
            - {name: TOPIC_DEFAULTS, value: {{ include "tidemark.topicDefaults" . | quote }}}
            - {name: CONFIRMATION, value: {{ .Values.confirmTopicDefaults | default "" | quote }}}
            - {name: CONFIRMED_TOPIC_CHANGES, value: {{ .Values.confirmTopicChanges | default "" | quote }}}
            {{- range $index, $topic := keys (.Values.topics | default dict) | sortAlpha }}
            {{- $definition := include "tidemark.topicDefinition" (list $topic (get $.Values.topics $topic)) }}
            - {name: topic_definition_{{ $index }}, value: {{ $definition | replace "$" "$$" | quote }}}
            {{- end }}
          {{- include "tidemark.script" (list . "consent.sh" "guard.sh") | nindent 10 }}
          args: {{ toJson $flags }}
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 512Mi}}
          volumeMounts:
            {{- include "tidemark.mounts" . | nindent 12 }}
            - {name: previous, mountPath: /etc/tidemark/previous, readOnly: true}
      volumes:
        {{- /* The upgrade may be about to create the Secrets. */}}
        {{- include "tidemark.volumes" (list . true) | nindent 8 }}
        - {name: previous, configMap: {name: {{ $name }}-provisioning, optional: true}}
  backoffLimit: 0
  activeDeadlineSeconds: 240
