{{/* Selects all pods of the release. A parent chart can have several clusters in one release. */}}
{{- define "corestone.selector" -}}
app.kubernetes.io/name: corestone
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Selects all pods of this cluster. By default, only a subchart needs the label corestone/cluster for that. */}}
{{- define "corestone.cluster" -}}
{{ include "corestone.selector" . }}
{{- if ternary .Values.selectByCluster (contains "/charts/" .Template.BasePath) (kindIs "bool" .Values.selectByCluster) }}
corestone/cluster: {{ include "corestone.name" . | quote }}
{{- end }}
{{- end }}

{{- define "corestone.members" -}}
{{ include "corestone.cluster" . }}
app.kubernetes.io/component: member
{{- end }}

{{/* Selects the members by a label that Kubernetes has always given them. A service cannot use this. */}}
{{- define "corestone.membersByName" -}}
matchExpressions:
  - key: statefulset.kubernetes.io/pod-name
    operator: In
    values:
      {{- range until 7 }}
      - {{ include "corestone.name" $ }}-{{ . }}
      {{- end }}
{{- end }}
