{{- /* Rejects combinations of values that values.schema.json cannot explain. Renders nothing. */ -}}
{{- $replicas := int .Values.replicas -}}
{{- $tls := .Values.tls -}}
{{- $external := .Values.external -}}

{{- if gt (int (include "tidemark.controllerCount" .)) $replicas -}}
{{- fail "`controllers` exceeds `replicas`; every controller is one of the brokers" -}}
{{- end -}}

{{- range list "node_id" "listen" "advertised_address" "listeners" "advertised_listeners" "http_listen" "data_dir" "security_dir" "controllers" "roles" "rack" -}}
{{- if hasKey $.Values.settings . -}}
{{- fail (printf "remove `settings.%s`; the chart sets it for each pod" .) -}}
{{- end -}}
{{- end -}}

{{- if hasKey .Values.settings "topic_defaults" -}}
{{- fail "move `settings.topic_defaults` to `topicDefaults`, whose changes are checked before they can delete records" -}}
{{- end -}}

{{- range $key, $value := .Values.audit -}}
{{- if and $value (hasKey $.Values.settings (printf "audit_%s" (snakecase $key))) -}}
{{- fail (printf "set either `audit.%s` or `settings.audit_%s`, not both" $key (snakecase $key)) -}}
{{- end -}}
{{- end -}}

{{- $mirrors := .Values.mirrors | default dict -}}
{{- if and $mirrors.extraSecrets (not $mirrors.existingSourcesSecret) -}}
{{- fail "`mirrors.extraSecrets` has no effect without `mirrors.existingSourcesSecret`" -}}
{{- end -}}
{{- if and $mirrors.existingSourcesSecret (hasKey .Values.settings "sources_dir") -}}
{{- fail "remove `settings.sources_dir`; the chart sets it for `mirrors.existingSourcesSecret`" -}}
{{- end -}}

{{- $bucket := .Values.bucket | default dict -}}
{{- if and (not $bucket.url) (or $bucket.existingSecret $bucket.existingKeySecret $bucket.env) -}}
{{- fail "`bucket.existingSecret`, `bucket.existingKeySecret` and `bucket.env` have no effect without `bucket.url`" -}}
{{- end -}}

{{- if and (not $tls.enabled) (or .Values.users $tls.existingCaSecret $tls.extraSecrets (include "tidemark.certificateSecret" .)) -}}
{{- fail "users, certificates and Secrets have no effect without `tls.enabled=true`" -}}
{{- end -}}
{{- if and $tls.certManager.issuerRef $tls.existingCertificateSecret -}}
{{- fail "set either `tls.certManager.issuerRef` or `tls.existingCertificateSecret`, not both" -}}
{{- end -}}

{{- range $name, $user := .Values.users -}}
{{- if not (or $user.produce $user.consume $user.groups $user.allow $user.admin) -}}
{{- fail (printf "`users.%s` has no permissions; set `produce`, `consume`, `allow` or `admin`" $name) -}}
{{- end -}}
{{- end -}}
{{- if and .Values.monitoring.serviceMonitor.enabled (hasKey .Values.users "prometheus") -}}
{{- fail "remove `users.prometheus`; the chart creates that user for the ServiceMonitor" -}}
{{- end -}}

{{- range $name, $topic := .Values.topics -}}
{{- if gt (int $topic.replicationFactor) $replicas -}}
{{- fail (printf "`topics.%s.replicationFactor` exceeds `replicas`; lower it or add brokers" $name) -}}
{{- end -}}
{{- end -}}

{{- if $external.enabled -}}
{{- if and $external.hosts (lt (len $external.hosts) $replicas) -}}
{{- fail (printf "`external.hosts` needs a host for each of the %d brokers" $replicas) -}}
{{- end -}}
{{- if not (or $external.hosts $external.domain) -}}
{{- if eq $external.type "LoadBalancer" -}}
{{- fail "set `external.domain` or `external.hosts`; a broker must know the address of its load balancer" -}}
{{- end -}}
{{- if $tls.certManager.issuerRef -}}
{{- fail "set `external.domain` or `external.hosts`; cert-manager must know the brokers' external names" -}}
{{- end -}}
{{- end -}}
{{- end -}}
