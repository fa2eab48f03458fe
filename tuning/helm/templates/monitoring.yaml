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
    matchLabels: {{- include "corestone.cluster" . | nindent 6 }}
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
{{- /* The file is a copy of the project's rules. Each is limited to this release's jobs. */}}
{{- $groups := (.Files.Get "files/alerts.yml" | fromYaml).groups | required "files/alerts.yml has no rules" }}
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
    - name: corestone-chart
      rules:
        {{- /* A pod without an address is no target, so it has no `up` that could be 0. */}}
        {{- $running := printf "(count(max by (instance) (up{job=\"%s/etcd\"}) == 1) or vector(0))" $job }}
        {{- $majority := div .Values.replicas 2 | add1 }}
        {{- $labels := printf "job: %s/etcd, namespace: %q" $job .Release.Namespace }}
        - alert: CorestoneMemberAbsent
          expr: {{ $running }} < {{ .Values.replicas }}
          for: 10m
          labels: {severity: warning, {{ $labels }}}
          annotations:
            summary: A member of {{ $job }} does not run. Read its pod's events and logs.
        - alert: CorestoneQuorumAbsent
          expr: {{ $running }} < {{ $majority }}
          for: 3m
          labels: {severity: critical, {{ $labels }}}
          annotations:
            summary: Too few members of {{ $job }} run to form a quorum. Read the pods' events and logs.
        {{- if lt 1 (int .Values.replicas) }}
        - alert: CorestoneQuorumOnOneNode
          expr: >-
            count by (node) (max by (node, pod) (
            kube_pod_info{namespace="{{ .Release.Namespace }}",pod=~"{{ include "corestone.name" . }}-[0-6]",node!=""}
            )) >= {{ $majority }}
          for: 1h
          labels: {severity: warning, {{ $labels }}}
          annotations:
            summary: One node runs a majority of {{ $job }}. Add a node, and delete one of those pods.
        {{- end }}
        {{- if .Values.backup.to }}
        - alert: CorestoneBackupAbsent
          expr: absent(corestone_backup_keyspace_list_age_seconds{job="{{ $job }}/backup"})
          for: 15m
          labels: {severity: critical}
          annotations:
            summary: The continuous backup of {{ $job }} does not run. Read its pod's events and log.
        {{- end }}
{{- end }}
