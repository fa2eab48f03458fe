{{- if .Values.allowBootstrap -}}
{{- $name := include "corestone.name" . -}}
# The pods record here that the release has had a cluster. The chart gives it no data, so that no
# upgrade, rollback or new rendering resets that.
apiVersion: v1
kind: ConfigMap
{{ include "corestone.metadata" (list . "-marker") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "corestone.metadata" (list . "-marker") }}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [{{ $name }}-marker]
    verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "corestone.metadata" (list . "-marker") }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-marker}
subjects:
  - {kind: ServiceAccount, name: {{ quote $name }}, namespace: {{ quote .Release.Namespace }}}
{{- end }}
