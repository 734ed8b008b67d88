{{- $name := include "tidemark.name" . -}}
{{- $users := include "tidemark.users" . | fromJson -}}
{{- $checksum := toJson .Values | sha256sum -}}
{{- $kept := dict "-cluster-ca" "Secret" "-ca" "ConfigMap" -}}
{{- range $users }}{{ if not .existingSecret }}{{ $_ := set $kept (trimPrefix $name .secret) "Secret" }}{{ end }}{{ end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "tidemark.metadata" (list . "-provisioning") | nindent 2 }}
  annotations:
    # It describes the volumes, which outlive `helm uninstall` too.
    helm.sh/resource-policy: keep
data:
  # The next upgrade or rollback compares its values with these.
  controllers: {{ include "tidemark.controllerCount" . | quote }}
  tls: {{ .Values.tls.enabled | quote }}
  topicDefaults: {{ include "tidemark.topicDefaults" . | quote }}
  keptInRevision: "{{ range $suffix, $kind := $kept }}{{ if include "tidemark.isInRevision" (list $ $kind $suffix) }}{{ $suffix }} {{ end }}{{ end }}"
  checksum: {{ quote $checksum }}
  # Files for `tidemark apply`. The guard compares the topics line by line.
  plan: |
    {}
    {{- range $topicName, $topic := .Values.topics }}
    {{ include "tidemark.topicDefinition" (list $topicName $topic) }}
    {{- end }}
  access: |
    {}
    {{- range $userName, $user := $users }}
    {{- $definition := pick $user "produce" "consume" "groups" "allow" "admin" }}
    {{- $_ := set $definition "password" (dict "file" (printf "/etc/tidemark/passwords/%s" $userName)) }}
    --- {{ dict "users" (dict $userName $definition) | toJson }}
    {{- end }}
---
{{ include "tidemark.job" (list . "provision" "post-install,post-upgrade,post-rollback") }}
      enableServiceLinks: false
      containers:
        - name: provision
          {{- include "tidemark.container" . | nindent 10 }}
            - {name: BROKER_COUNT, value: "{{ int .Values.replicas }}"}
            - {name: CONTROLLERS, value: {{ include "tidemark.controllers" . | quote }}}
            - {name: CHECKSUM, value: {{ quote $checksum }}}
            - {name: USERS, value: {{ keys $users | sortAlpha | join " " | quote }}}
            - {name: BALANCE, value: {{ quote .Values.balanceNewBrokers }}}
            - {name: CONFIRMED_TOPIC_CHANGES, value: {{ .Values.confirmTopicChanges | default "" | quote }}}
          {{- include "tidemark.script" (list . "consent.sh" "provision.sh") | nindent 10 }}
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 512Mi}}
          volumeMounts:
            {{- include "tidemark.mounts" . | nindent 12 }}
            - {name: provisioning, mountPath: /etc/tidemark/provisioning, readOnly: true}
            {{- if $users }}
            - {name: passwords, mountPath: /etc/tidemark/passwords, readOnly: true}
            {{- end }}
      volumes:
        {{- include "tidemark.volumes" (list . false) | nindent 8 }}
        - name: provisioning
          projected:
            sources:
              - configMap: {name: {{ $name }}-provisioning}
              - configMap: {name: {{ $name }}-users, optional: true}
        {{- if $users }}
        - name: passwords
          projected:
            defaultMode: 288
            sources:
              {{- range $userName, $user := $users }}
              - secret:
                  name: {{ quote $user.secret }}
                  items: [{key: password, path: {{ quote $userName }}}]
                  {{- /* Another program may still create an existing Secret, but none creates a generated one that was deleted. */}}
                  optional: {{ not $user.existingSecret }}
              {{- end }}
        {{- end }}
  # A command can fail while a rolling restart is in progress. Exit code 2 is for what a retry cannot cure, such as a bad value.
  backoffLimit: 4
  podFailurePolicy:
    rules: [{action: FailJob, onExitCodes: {operator: In, values: [2]}}]
  activeDeadlineSeconds: 900
