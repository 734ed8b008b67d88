{{- $name := include "tidemark.name" . -}}
{{- $users := include "tidemark.users" . | fromJson -}}
{{- $previous := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-provisioning" $name) | dig "data" "users" "" -}}
{{- $managed := splitList " " $previous | concat (keys $users) | compact | uniq | sortAlpha -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "tidemark.metadata" (list . "-provisioning") | nindent 2 }}
data:
  # Every user that this release has ever had, so that a failed upgrade does not forget to delete one.
  users: {{ join " " $managed | quote }}
  # Calls of the functions in scripts/provision.sh.
  plan: |
    {{- range $topicName, $topic := .Values.topics }}
    topic {{ $topicName }} '{{ with $topic.partitions }}{{ int . }}{{ end }}' '{{ with $topic.replicationFactor }}{{ int . }}{{ end }}'
    {{- range $key, $value := $topic.settings }} {{ printf "--set=%s=%s" $key (include "tidemark.value" $value) | include "tidemark.shellQuote" }}{{ end }}
    {{- end }}
    {{- range $userName, $user := $users }}
    {{- /* The ACLs that the flags of `tidemark user grant` stand for. */}}
    {{- $acls := $user.allow | default list }}
    {{- $own := list $userName (printf "%s-*" $userName) }}
    {{- $grants := dict "write topic" $user.produce "read topic" $user.consume "read group" ($user.groups | default list) }}
    {{- if $user.produce }}{{ $_ := set $grants "write transactional-id" $own }}{{ end }}
    {{- if $user.consume }}{{ $_ := set $grants "read group" (concat (get $grants "read group") $own) }}{{ end }}
    {{- range $grant, $names := $grants }}{{ range $names }}{{ $acls = append $acls (printf "%s %s" $grant .) }}{{ end }}{{ end }}
    {{- if $user.admin }}{{ $acls = concat $acls (list "all cluster" "all topic *" "all group *" "all transactional-id *") }}{{ end }}
    user {{ $userName }}{{ range uniq $acls }} {{ include "tidemark.shellQuote" . }}{{ end }}
    {{- end }}
    {{- range $managed }}
    {{- if not (hasKey $users .) }}
    former_user {{ include "tidemark.shellQuote" . }}
    {{- end }}
    {{- end }}
---
{{ include "tidemark.job" (list . "provision" "post-install,post-upgrade,post-rollback") }}
      enableServiceLinks: false
      containers:
        - name: provision
          {{- include "tidemark.container" . | nindent 10 }}
            - {name: BROKER_COUNT, value: "{{ int .Values.replicas }}"}
            - {name: BALANCE, value: {{ quote .Values.balanceNewBrokers }}}
          {{- include "tidemark.script" (list . "provision.sh") | nindent 10 }}
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 512Mi}}
          volumeMounts:
            {{- include "tidemark.mounts" . | nindent 12 }}
            - {name: provisioning, mountPath: /etc/tidemark/provisioning, readOnly: true}
            {{- if $users }}
            - {name: passwords, mountPath: /etc/tidemark/passwords, readOnly: true}
            {{- end }}
      volumes:
        {{- include "tidemark.volumes" (list . false) | nindent 8 }}
        - {name: provisioning, configMap: {name: {{ $name }}-provisioning}}
        {{- if $users }}
        - name: passwords
          projected:
            defaultMode: 288
            sources:
              {{- range $userName, $user := $users }}
              - secret: {name: {{ quote $user.secret }}, items: [{key: password, path: {{ quote $userName }}}]}
              {{- end }}
        {{- end }}
  # A command can fail while a rolling restart is in progress.
  backoffLimit: 2
  activeDeadlineSeconds: 900
