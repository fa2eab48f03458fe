apiVersion: v1
kind: Service
{{ include "corestone.metadata" (list . "") }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "corestone.members" . | nindent 4 }}
  ports:
    - {name: client, port: 2379}
---
apiVersion: v1
kind: Service
{{ include "corestone.metadata" (list . "-peers") }}
spec:
  clusterIP: None
  # The init containers already have to find each other.
  publishNotReadyAddresses: true
  selector: {{- include "corestone.members" . | nindent 4 }}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
    - {name: state, port: 2382}
