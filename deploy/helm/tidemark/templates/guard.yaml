{{- /* Refuses to scale down a broker that is still needed. */ -}}
{{ include "tidemark.job" (list . "guard" "pre-upgrade,pre-rollback") }}
      # The script tells by these variables which Services exist.
      enableServiceLinks: true
      containers:
        - name: guard
          {{- include "tidemark.container" . | nindent 10 }}
            - {name: NAME, value: {{ include "tidemark.name" . | quote }}}
            - {name: NAMESPACE, value: {{ quote .Release.Namespace }}}
            - {name: BROKER_COUNT, value: "{{ int .Values.replicas }}"}
          {{- include "tidemark.script" (list . "guard.sh") | nindent 10 }}
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 512Mi}}
          volumeMounts:
            {{- include "tidemark.mounts" . | nindent 12 }}
      volumes:
        {{- /* The upgrade may be about to create the Secrets. */}}
        {{- include "tidemark.volumes" (list . true) | nindent 8 }}
  backoffLimit: 0
  activeDeadlineSeconds: 240
