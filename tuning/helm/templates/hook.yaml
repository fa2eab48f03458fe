{{- /* A job is immutable, so its name follows its inputs, for tools that apply it like any object. */ -}}
{{- $hash := list .Values .Chart.Version | toJson | sha256sum | trunc 6 -}}
apiVersion: batch/v1
kind: Job
{{ include "corestone.metadata" (list . (print "-hook-" $hash)) }}
    app.kubernetes.io/component: hook
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    # A job that has passed stays too, because its log may name a pod to delete.
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  # It must not go on removing members after Helm has given up.
  backoffLimit: 0
  activeDeadlineSeconds: {{ add .Values.hookTimeoutSeconds 30 }}
  ttlSecondsAfterFinished: 3600
  template:
    metadata: {{- include "corestone.podMetadata" (list . "hook" .Values.hookPodAnnotations) | nindent 6 }}
    spec:
      {{- include "corestone.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: hook
          args:
            - pod
            - pre-upgrade
            - --replicas={{ .Values.replicas }}
            - --timeout={{ .Values.hookTimeoutSeconds }}s
            {{- if .Values.skipUpgradeCheck }}
            - --skip-check
            {{- end }}
          {{- include "corestone.peerContainer" . | nindent 10 }}
            - {name: scale, mountPath: /etc/corestone/scale, readOnly: true}
          resources: {{- toYaml .Values.helperResources | nindent 12 }}
      volumes: {{- include "corestone.volumes" (list . "hook") | nindent 8 }}
