{{/* The prefix of all resource names, short enough for the longest suffix. */}}
{{- define "tidemark.name" -}}
{{- $default := ternary .Release.Name (printf "%s-tidemark" .Release.Name) (contains "tidemark" .Release.Name) -}}
{{- .Values.fullnameOverride | default $default | trunc 45 | trimSuffix "-" -}}
{{- end -}}

{{/* Selects the brokers' pods, and not those of the jobs. */}}
{{- define "tidemark.selector" -}}
app.kubernetes.io/name: tidemark
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: broker
{{- end -}}

{{/* The name, namespace and labels of a resource. Takes the root context and a suffix for the name. */}}
{{- define "tidemark.metadata" -}}
{{- $ := first . -}}
name: {{ include "tidemark.name" $ }}{{ last . }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  app.kubernetes.io/name: tidemark
  app.kubernetes.io/instance: {{ $.Release.Name | quote }}
  app.kubernetes.io/managed-by: {{ $.Release.Service }}
  helm.sh/chart: {{ printf "%s-%s" $.Chart.Name $.Chart.Version | replace "+" "_" }}
{{- end -}}

{{- define "tidemark.controllerCount" -}}
{{- if eq (toString .Values.controllers) "auto" -}}
{{- ternary 3 1 (ge (int .Values.replicas) 3) -}}
{{- else -}}
{{- int .Values.controllers -}}
{{- end -}}
{{- end -}}

{{/* The value of the setting `controllers`. */}}
{{- define "tidemark.controllers" -}}
{{- range $ordinal := until (int (include "tidemark.controllerCount" .)) -}}
{{- if $ordinal }},{{ end -}}
{{ add1 $ordinal }}@{{ include "tidemark.name" $ }}-{{ $ordinal }}.{{ $.Release.Namespace }}.svc:9092
{{- end -}}
{{- end -}}

{{/* A setting's value as text. Helm reads numbers as floats, and would print large ones with an exponent. */}}
{{- define "tidemark.value" -}}
{{- if kindIs "string" . }}{{ . }}{{ else }}{{ toJson . }}{{ end -}}
{{- end -}}

{{/* The value of the setting `topic_defaults`, with a space in place of the comma between two pairs. */}}
{{- define "tidemark.topicDefaults" -}}
{{- $pairs := list -}}
{{- range $key, $value := .Values.topicDefaults -}}
{{- $pairs = append $pairs (printf "%s=%s" $key (include "tidemark.value" $value | nospace)) -}}
{{- end -}}
{{- join " " $pairs -}}
{{- end -}}

{{/* The host names that a broker does not know by itself. `NAME.NAMESPACE` is left out, because it can be a public domain. */}}
{{- define "tidemark.hosts" -}}
{{- $name := include "tidemark.name" . -}}
{{- $hosts := list (printf "%s.%s.svc" $name .Release.Namespace) -}}
{{- if .Values.external.enabled -}}
{{- with .Values.external.domain }}{{ $hosts = append $hosts (printf "%s.%s" $name .) }}{{ end -}}
{{- range .Values.external.hosts }}{{ if not (regexMatch "[:*]" .) }}{{ $hosts = append $hosts . }}{{ end }}{{ end -}}
{{- end -}}
{{- append $hosts .Values.settings.console_hosts | compact | join "," -}}
{{- end -}}

{{/* The flags that pass `settings`, `topicDefaults` and `audit` to tidemarkd, as a JSON list. */}}
{{- define "tidemark.flags" -}}
{{- $flags := list -}}
{{- range $key, $value := omit .Values.settings "console_hosts" -}}
{{- $flags = append $flags (printf "--%s=%s" (replace "_" "-" $key) (include "tidemark.value" $value)) -}}
{{- end -}}
{{- range $key, $value := .Values.audit -}}
{{- with and (not (kindIs "invalid" $value)) (include "tidemark.value" $value) -}}
{{- $flags = append $flags (printf "--audit-%s=%s" (kebabcase $key) .) -}}
{{- end -}}
{{- end -}}
{{- with include "tidemark.topicDefaults" . -}}
{{- $flags = append $flags (printf "--topic-defaults=%s" (replace " " "," .)) -}}
{{- end -}}
{{- toJson $flags -}}
{{- end -}}

{{/* A YAML document for `tidemark apply`, in one line. Takes a name and its entry in `topics`. */}}
{{- define "tidemark.topicDefinition" -}}
{{- $topic := last . | default dict -}}
{{- $definition := pick $topic "partitions" "settings" -}}
{{- with $topic.replicationFactor }}{{ $_ := set $definition "replication_factor" . }}{{ end -}}
--- {{ dict "topics" (dict (first .) $definition) | toJson }}
{{- end -}}

{{/* A container's command that runs scripts of the chart, as one. Kubernetes expands `$(NAME)` in it unless the `$` is doubled. */}}
{{- define "tidemark.script" -}}
{{- $root := first . -}}
{{- $script := "" -}}
{{- range rest . }}{{ $script = print $script ($root.Files.Get (printf "scripts/%s" .)) }}{{ end -}}
command:
  - bash
  - -c
  - |
    {{- $script | replace "$" "$$" | trim | nindent 4 }}
  - {{ last . }}
{{- end -}}

{{/* What the pods of brokers and jobs have in common. */}}
{{- define "tidemark.pod" -}}
automountServiceAccountToken: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end -}}

{{/* What their containers have in common. It ends with the list `env`, which the caller continues. */}}
{{- define "tidemark.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
env:
  - name: TIDEMARK_BROKERS
    value: {{ regexReplaceAll "[0-9]+@" (include "tidemark.controllers" .) "" }}
  {{- if .Values.tls.enabled }}
  - {name: TIDEMARK_SECURITY_DIR, value: /etc/tidemark/security}
  {{- end }}
{{- end -}}

{{/* The start of their lists `volumeMounts`. */}}
{{- define "tidemark.mounts" -}}
- {name: tmp, mountPath: /tmp}
{{- if .Values.tls.enabled }}
- {name: security, mountPath: /etc/tidemark/security, readOnly: true}
{{- end }}
{{- end -}}

{{/* The start of their lists `volumes`. Takes the root context, and whether the pod may start without the Secrets. */}}
{{- define "tidemark.volumes" -}}
{{- $ := first . -}}
{{- $optional := last . -}}
- {name: tmp, emptyDir: {medium: Memory, sizeLimit: 16Mi}}
{{- if $.Values.tls.enabled }}
- name: security
  projected:
    # 0440: brokers reject private keys that are world-readable.
    defaultMode: 288
    sources:
      - secret:
          name: {{ include "tidemark.caSecret" $ }}
          items: [{key: cluster.pem, path: cluster.pem}]
          optional: {{ $optional }}
      {{- range prepend $.Values.tls.extraSecrets (include "tidemark.certificateSecret" $) | compact }}
      - secret: {name: {{ quote . }}, optional: {{ $optional }}}
      {{- end }}
{{- end }}
{{- end -}}

{{- define "tidemark.caSecret" -}}
{{- .Values.tls.existingCaSecret | default (printf "%s-cluster-ca" (include "tidemark.name" .)) -}}
{{- end -}}

{{/* The Secret with the certificate that brokers present to clients, or nothing if they issue their own. */}}
{{- define "tidemark.certificateSecret" -}}
{{- if .Values.tls.certManager.issuerRef -}}
{{- include "tidemark.name" . }}-certificate
{{- else -}}
{{- .Values.tls.existingCertificateSecret -}}
{{- end -}}
{{- end -}}

{{/* All users as JSON, each with the name of its Secret in `secret`. */}}
{{- define "tidemark.users" -}}
{{- $users := deepCopy .Values.users -}}
{{- if and .Values.tls.enabled .Values.monitoring.serviceMonitor.enabled -}}
{{- $scraper := dict "allow" (list "describe cluster") "existingSecret" .Values.monitoring.serviceMonitor.existingSecret -}}
{{- $_ := set $users "prometheus" $scraper -}}
{{- end -}}
{{- range $name, $user := $users -}}
{{- $suffix := regexReplaceAll "[^a-z0-9]+" (lower $name) "-" | trimSuffix "-" -}}
{{- if ne $suffix $name }}{{ $suffix = printf "%s-%s" $suffix (sha256sum $name | trunc 6) }}{{ end -}}
{{- $_ := set $user "secret" ($user.existingSecret | default (printf "%s-user-%s" (include "tidemark.name" $) $suffix)) -}}
{{- end -}}
{{- toJson $users -}}
{{- end -}}

{{/*
The metadata of an object that rollbacks and `helm uninstall` must leave alone. A hook creates such an object, so that
no revision contains it. Takes the root context, the object's kind, and the suffix of its name.
*/}}
{{- define "tidemark.keptMetadata" -}}
{{- $ := first . -}}
{{ include "tidemark.metadata" . }}
annotations:
  helm.sh/resource-policy: keep
  meta.helm.sh/release-name: {{ quote $.Release.Name }}
  meta.helm.sh/release-namespace: {{ quote $.Release.Namespace }}
  {{- if not (include "tidemark.isInRevision" .) }}
  helm.sh/hook: pre-install,pre-upgrade
  helm.sh/hook-delete-policy: before-hook-creation
  {{- end }}
{{- end -}}

{{/*
Not empty if this revision contains a kept object nevertheless, as with `secretsInRelease`. Revisions of chart 0.1.0 contain them all, and Helm deletes what
leaves a release unless it is marked as kept. So an object stays for one more revision, which marks it. Takes the root context, the
object's kind, and the suffix of its name.
*/}}
{{- define "tidemark.isInRevision" -}}
{{- $ := first . -}}
{{- $name := include "tidemark.name" $ -}}
{{- $previous := (lookup "v1" "ConfigMap" $.Release.Namespace (printf "%s-provisioning" $name)).data | default dict -}}
{{- $isOldChart := and $previous (not (hasKey $previous "keptInRevision")) -}}
{{- if $.Values.secretsInRelease -}}
true
{{- else if or $isOldChart (get $previous "keptInRevision" | splitList " " | has (last .)) -}}
{{- with lookup "v1" (index . 1) $.Release.Namespace (print $name (last .)) -}}
{{- if or $isOldChart (not (dig "metadata" "annotations" "helm.sh/resource-policy" "" .)) }}true{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Everything of a hook's Job up to its pod's `spec`, which the caller continues. Takes the root context, a name and the hooks. */}}
{{- define "tidemark.job" -}}
{{- $ := first . -}}
{{- $suffix := printf "-%s" (index . 1) -}}
{{- /* `helm template` renders an install. `kubectl apply` runs a Job only if its name is new, whereas Helm replaces it. */ -}}
{{- if $.Release.IsInstall -}}
{{- $suffix = printf "%s-%s" $suffix ($.Values.jobNameSeed | default (randAlphaNum 16) | toString | sha256sum | trunc 6) -}}
{{- end -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "tidemark.metadata" (list $ $suffix) | nindent 2 }}
    app.kubernetes.io/component: {{ index . 1 }}
  annotations:
    helm.sh/hook: {{ last . }}
    # Before the hooks that create Secrets, so that a refused upgrade changes nothing.
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels:
        app.kubernetes.io/name: tidemark-{{ index . 1 }}
        app.kubernetes.io/instance: {{ $.Release.Name | quote }}
    spec:
      restartPolicy: Never
      {{- include "tidemark.pod" $ | nindent 6 }}
{{- end -}}
