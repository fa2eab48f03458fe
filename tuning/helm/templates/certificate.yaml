{{- if .Values.tls.issuerRef -}}
{{- $name := include "corestone.name" . -}}
apiVersion: cert-manager.io/v1
kind: Certificate
{{ include "corestone.metadata" (list . "") }}
spec:
  secretName: {{ include "corestone.tlsSecret" . }}
  issuerRef: {{- toYaml .Values.tls.issuerRef | nindent 4 }}
  commonName: {{ $name }}-peers
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  usages: [digital signature, server auth, client auth]
  dnsNames:
    - "*.{{ include "corestone.domain" . }}"
    - {{ quote $name }}
    - {{ $name }}.{{ .Release.Namespace }}
    - {{ $name }}.{{ .Release.Namespace }}.svc
    - {{ include "corestone.host" . }}
    {{- range .Values.tls.extraDnsNames }}
    - {{ quote . }}
    {{- end }}
{{- end }}
