apiVersion: v1
kind: ServiceAccount
{{ include "corestone.metadata" (list . "") }}
  {{- with .Values.serviceAccount.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
