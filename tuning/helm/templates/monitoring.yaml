{{- $job := print .Release.Namespace "/" (include "corestone.name" .) -}}
{{- if .Values.monitoring.podMonitor -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
{{ include "corestone.metadata" (list . "") }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels: {{- include "corestone.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      interval: {{ .Values.monitoring.interval }}
      # etcd's mixin selects the jobs whose name contains "etcd". Instances keep their names across restarts.
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ $job }}/etcd}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
        {{- range list "job" "instance" }}
        - action: replace
          sourceLabels: [__meta_kubernetes_pod_container_name]
          regex: backup
          targetLabel: {{ . }}
          replacement: {{ $job }}/backup
        {{- end }}
{{- end }}
{{- if .Values.monitoring.alerts }}
{{- /* The file is a link to the project's rules. Each is limited to this release's jobs. */}}
{{- $groups := (.Files.Get "files/alerts.yml" | fromYaml).groups | required "files/alerts.yml has no rules; check the repository out with symbolic links" }}
{{- range $groups }}
  {{- range .rules }}
    {{- $_ := set . "expr" (printf "(%s) and on (job) up{job=~\"%s/(etcd|backup)\"}" .expr $job) }}
  {{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "corestone.metadata" (list . "") }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  groups: {{- toYaml $groups | nindent 4 }}
    {{- if .Values.backup.to }}
    - name: corestone-chart
      rules:
        - alert: CorestoneBackupAbsent
          expr: absent(corestone_backup_keyspace_list_age_seconds{job="{{ $job }}/backup"})
          for: 15m
          labels: {severity: critical}
          annotations:
            summary: The continuous backup of {{ $job }} does not run. Read its pod's events and log.
    {{- end }}
{{- end }}
