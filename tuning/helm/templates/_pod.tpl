{{/* What all pods share. `corestone pod` reads these variables and files. */}}

{{/* Takes (list $ COMPONENT ANNOTATIONS). */}}
{{- define "corestone.podMetadata" -}}
{{- $ := first . -}}
{{- $own := dict "app.kubernetes.io/component" (index . 1) "corestone/cluster" (include "corestone.name" $) -}}
labels: {{- merge $own (include "corestone.selector" $ | fromYaml) ($.Values.podLabels | default dict) | toYaml | nindent 2 }}
{{- with last . }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "corestone.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $field, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
{{- with $value }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{/* An upgrade with --reuse-values lacks the defaults of newer values. */}}
{{- define "corestone.graceSeconds" -}}
{{ .Values.terminationGracePeriodSeconds | default 3600 | int64 }}
{{- end }}

{{/* Ends with the list of mounts, which the caller may continue. */}}
{{- define "corestone.container" -}}
{{- $tls := include "corestone.tlsSecret" . -}}
image: {{ print .Values.image.repository ":" (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
command: [corestone]
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
env:
  - name: CORESTONE_POD_NAME
    valueFrom:
      fieldRef: {fieldPath: metadata.name}
  - {name: CORESTONE_POD_SET, value: {{ include "corestone.name" . | quote }}}
  - {name: CORESTONE_POD_DOMAIN, value: {{ include "corestone.domain" . }}}
  - {name: CORESTONE_POD_GRACE_SECONDS, value: {{ include "corestone.graceSeconds" . | quote }}}
  {{- if $tls }}
  - {name: CORESTONE_POD_TLS, value: /etc/corestone/tls}
  - {name: CORESTONE_POD_PEER_TLS, value: /etc/corestone/peer-tls}
  {{- end }}
  {{- if .Values.auth.secret }}
  - {name: CORESTONE_POD_PASSWORD_FILE, value: /etc/corestone/auth/password}
  {{- end }}
  {{- if .Values.allowBootstrap }}
  - {name: CORESTONE_POD_MARKER, value: {{ include "corestone.name" . }}-marker}
  {{- end }}
  {{- with .Values.restore.claim }}
  - {name: CORESTONE_POD_RESTORE_CLAIM, value: {{ quote . }}}
  {{- end }}
volumeMounts:
  - {name: tmp, mountPath: /tmp}
  {{- if $tls }}
  - {name: tls, mountPath: /etc/corestone/tls, readOnly: true}
  {{- end }}
  {{- if .Values.auth.secret }}
  - {name: auth, mountPath: /etc/corestone/auth, readOnly: true}
  {{- end }}
{{- end }}

{{/* The same, for a container that uses the peer port. */}}
{{- define "corestone.peerContainer" -}}
{{ include "corestone.container" . }}
  {{- if include "corestone.tlsSecret" . }}
  - {name: peer-tls, mountPath: /etc/corestone/peer-tls, readOnly: true}
  {{- end }}
{{- end }}

{{/* The same, for the two containers that may read the backup of `restore`. */}}
{{- define "corestone.helperContainer" -}}
{{ include "corestone.peerContainer" . }}
  - {name: data, mountPath: /var/lib/corestone}
  - {name: scale, mountPath: /etc/corestone/scale, readOnly: true}
  - {name: labels, mountPath: /etc/corestone/labels, readOnly: true}
  {{- if .Values.allowBootstrap }}
  - {name: marker-api, mountPath: /etc/corestone/api, readOnly: true}
  {{- end }}
  {{- if .Values.restore.claim }}
  - {name: restore, mountPath: /restore, readOnly: true}
  {{- end }}
  {{- with .Values.extraVolumeMounts }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- with .Values.restore.envSecret }}
envFrom:
  - secretRef: {name: {{ quote . }}}
{{- end }}
{{- end }}

{{/* The source of a volume with tls.crt, tls.key and ca.crt. Takes (list SECRET BUNDLE OPTIONAL). */}}
{{- define "corestone.tlsFiles" -}}
{{- if index . 1 -}}
projected:
  sources:
    - secret:
        name: {{ first . | quote }}
        optional: {{ last . }}
        items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]
    - configMap:
        name: {{ index . 1 | quote }}
        optional: {{ last . }}
        items: [{key: ca.crt, path: ca.crt}]
{{- else -}}
secret: {secretName: {{ first . | quote }}, optional: {{ last . }}}
{{- end }}
{{- end }}

{{/* Takes (list $ COMPONENT). The hook may run before the release's other objects exist. */}}
{{- define "corestone.volumes" -}}
{{- $component := last . -}}
{{- $optional := eq $component "hook" -}}
{{- $ := first . -}}
- {name: tmp, emptyDir: {}}
{{- if ne $component "backup" }}
- name: scale
  configMap: {name: {{ include "corestone.name" $ }}-scale, optional: {{ $optional }}}
{{- end }}
{{- if and $.Values.extraVolumes (ne $component "hook") }}
{{ toYaml $.Values.extraVolumes }}
{{- end }}
{{- with include "corestone.tlsSecret" $ }}
{{- $files := list . $.Values.tls.caBundle $optional }}
- name: tls
  {{- include "corestone.tlsFiles" $files | nindent 2 }}
{{- if ne $component "backup" }}
{{- with $.Values.tls.peerSecret }}
{{- $files = list . $.Values.tls.peerCaBundle $optional }}
{{- end }}
- name: peer-tls
  {{- include "corestone.tlsFiles" $files | nindent 2 }}
{{- end }}
{{- end }}
{{- with $.Values.auth.secret }}
- name: auth
  secret:
    secretName: {{ quote . }}
    optional: {{ $optional }}
    items:
      - {key: {{ quote $.Values.auth.key }}, path: password}
{{- end }}
{{- end }}
