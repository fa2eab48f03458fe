{{/* Refuses the combinations of values for which the schema could give no clear message. */}}
{{- define "corestone.checks" -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,47}$" (include "corestone.name" .)) }}
  {{- fail "the name must be a letter and up to 47 letters, digits and dashes; set fullnameOverride" }}
{{- end }}
{{- with .Values }}
{{- if and .tls.secret .tls.issuerRef }}
  {{- fail "set only one of tls.secret and tls.issuerRef" }}
{{- end }}
{{- if and (or .tls.clientCertAuth .tls.caBundle .tls.peerSecret) (not (include "corestone.tlsSecret" $)) }}
  {{- fail "tls.clientCertAuth, tls.caBundle and tls.peerSecret need tls.secret or tls.issuerRef" }}
{{- end }}
{{- if and .tls.peerCaBundle (not .tls.peerSecret) }}
  {{- fail "tls.peerCaBundle needs tls.peerSecret" }}
{{- end }}
{{- if and .tls.extraDnsNames (not .tls.issuerRef) }}
  {{- fail "tls.extraDnsNames needs tls.issuerRef" }}
{{- end }}
{{- if lt 1 (list .restore.file .restore.archive .standby.endpoints | compact | len) }}
  {{- fail "set only one of restore.file, restore.archive and standby.endpoints" }}
{{- end }}
{{- if ne (hasPrefix "/" (or .restore.file .restore.archive)) (ne .restore.claim "") }}
  {{- fail "restore.claim and a path in restore.file or restore.archive need each other" }}
{{- end }}
{{- if and (or .restore.envSecret (ne .restore.moment "--latest")) (not .restore.archive) }}
  {{- fail "restore.envSecret and restore.moment need restore.archive" }}
{{- end }}
{{- if and .standby.tlsSecret (not .standby.endpoints) }}
  {{- fail "standby.tlsSecret needs standby.endpoints" }}
{{- end }}
{{- if ne (hasPrefix "/" .backup.to) (ne .backup.claim "") }}
  {{- fail "backup.claim and a path in backup.to need each other" }}
{{- end }}
{{- if and .backup.envSecret (not .backup.to) }}
  {{- fail "backup.envSecret needs backup.to" }}
{{- end }}
{{- $from := print .restore.claim (trimPrefix "/restore" .restore.archive) | clean }}
{{- if and .backup.to (eq $from (print .backup.claim (trimPrefix "/backup" .backup.to) | clean)) }}
  {{- fail "a restored cluster has a new ID, so backup.to must differ from restore.archive" }}
{{- end }}
{{- if and .monitoring.alerts (not .monitoring.podMonitor) }}
  {{- fail "monitoring.alerts needs monitoring.podMonitor" }}
{{- end }}
{{- range .extraArgs }}
  {{- $flag := splitList "=" . | first }}
  {{- if regexMatch "^--(name|(data|wal)-dir|config-file|force-new-cluster|follow|(initial-(cluster|advertise)|listen-|discovery).*)$" $flag }}
    {{- fail (print "extraArgs must not have " $flag ", because the chart manages the members' identities, files and ports") }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
