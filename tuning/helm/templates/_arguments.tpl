{{- define "corestone.prepareArguments" -}}
- pod
- prepare
{{- if not .Values.allowBootstrap }}
- --no-bootstrap
{{- end }}
{{- if .Values.standby.endpoints }}
- --standby
{{- end }}
{{- with .Values.restore }}
{{- if or .file .archive }}
{{- if .file }}
{{ list "--" "snapshot" "restore" .file | toYaml }}
{{- else }}
{{ list "--" "backup" "restore" (print "--from=" .archive) .moment | toYaml }}
{{- end }}
- --bump-revision={{ int64 .bumpRevision }}
{{- if int64 .bumpRevision }}
{{- /* The image of release 0.2.4 raises the revision only with both flags. */}}
- --mark-compacted
{{- end }}
{{- with .extraArgs }}
{{ toYaml . }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- define "corestone.memberArguments" -}}
{{- $scheme := include "corestone.scheme" . -}}
{{- $domain := include "corestone.domain" . -}}
- --name=$(CORESTONE_POD_NAME)
- --data-dir=/var/lib/corestone/data
# Only the init container creates a member. Without data, this one has no peer to join, and exits.
- --initial-cluster-state=existing
- --listen-client-urls={{ $scheme }}://0.0.0.0:2379
- --advertise-client-urls={{ $scheme }}://$(CORESTONE_POD_NAME).{{ $domain }}:2379
# With the image of release 0.2.4, the default is port 2378.
- --listen-binary-urls=
- --listen-peer-urls={{ $scheme }}://0.0.0.0:2380
- --initial-advertise-peer-urls={{ $scheme }}://$(CORESTONE_POD_NAME).{{ $domain }}:2380
- --listen-metrics-urls=http://0.0.0.0:2381
# All other pods may join at once, and one that is stuck does not block the rest.
- --max-learners=6
- --auto-compaction-retention={{ .Values.autoCompactionRetention }}
{{- if eq $scheme "https" }}
- --cert-file=/etc/corestone/tls/tls.crt
- --key-file=/etc/corestone/tls/tls.key
{{- if .Values.tls.clientCertAuth }}
- --trusted-ca-file=/etc/corestone/tls/ca.crt
- --client-cert-auth
{{- end }}
- --peer-cert-file=/etc/corestone/peer-tls/tls.crt
- --peer-key-file=/etc/corestone/peer-tls/tls.key
- --peer-trusted-ca-file=/etc/corestone/peer-tls/ca.crt
# The CA may also sign for clients, so a peer must have the members' wildcard name. That replaces the
# check of its address, because a pod behind two services has no unique reverse name.
- --peer-cert-allowed-hostname={{ include "corestone.name" . }}-0.{{ $domain }}
- --peer-skip-client-san-verification
{{- end }}
{{- with .Values.standby }}
{{- if .endpoints }}
- {{ print "--follow=" (join "," .endpoints) | quote }}
{{- if .tlsSecret }}
- --follow-cacert=/etc/corestone/source/ca.crt
{{- if .clientCert }}
- --follow-cert=/etc/corestone/source/tls.crt
- --follow-key=/etc/corestone/source/tls.key
{{- end }}
{{- end }}
{{- if $.Values.auth.secret }}
- --follow-user=root
- --follow-password-file=/etc/corestone/auth/password
{{- end }}
{{- end }}
{{- end }}
{{- with .Values.extraArgs }}
{{ toYaml . }}
{{- end }}
{{- end }}
