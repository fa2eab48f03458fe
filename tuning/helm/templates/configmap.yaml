apiVersion: v1
kind: ConfigMap
{{ include "corestone.metadata" (list . "-scale") }}
data:
  replicas: {{ quote .Values.replicas }}
