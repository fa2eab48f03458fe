{{- include "corestone.checks" . -}}
{{- $name := include "corestone.name" . -}}
apiVersion: apps/v1
kind: StatefulSet
{{ include "corestone.metadata" (list . "") }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ .Values.replicas }}
  # No pod becomes ready alone. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # This cannot change. Among the pods that it selects, a StatefulSet takes only those with its name.
  selector:
    matchLabels:
      {{- include "corestone.selector" . | nindent 6 }}
      app.kubernetes.io/component: member
  # Nothing here depends on the number of replicas, so that scaling restarts no pod.
  template:
    {{- $annotations := merge (dict) (.Values.podAnnotations | default dict) (dict "kubectl.kubernetes.io/default-container" "corestone") }}
    metadata: {{- include "corestone.podMetadata" (list . "member" $annotations) | nindent 6 }}
    spec:
      {{- include "corestone.pod" . | nindent 6 }}
      serviceAccountName: {{ quote $name }}
      terminationGracePeriodSeconds: {{ include "corestone.graceSeconds" . }}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.topologySpread }}
      topologySpreadConstraints:
        {{- range $key, $otherwise := . }}
        {{- if $otherwise }}
        - topologyKey: {{ quote $key }}
          maxSkew: 1
          whenUnsatisfiable: {{ $otherwise }}
          {{- /* A drained node has a taint. If it did not count, its member would move beside another. */}}
          nodeTaintsPolicy: {{ eq $key "kubernetes.io/hostname" | ternary "Ignore" "Honor" }}
          labelSelector: {{- include "corestone.membersByName" $ | nindent 12 }}
        {{- end }}
        {{- end }}
      {{- end }}
      initContainers:
        - name: prepare
          args: {{- include "corestone.prepareArguments" . | nindent 12 }}
          {{- include "corestone.helperContainer" . | nindent 10 }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
      containers:
        - name: corestone
          args: {{- include "corestone.memberArguments" . | nindent 12 }}
          {{- include "corestone.peerContainer" . | nindent 10 }}
            - {name: data, mountPath: /var/lib/corestone}
            {{- if .Values.standby.tlsSecret }}
            - {name: source, mountPath: /etc/corestone/source, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # In a deleted pod, the member runs until `promote` finds that the quorum can do without it.
          lifecycle:
            preStop:
              exec: {command: [corestone, pod, pre-stop]}
          startupProbe:
            httpGet: {port: metrics, path: /livez}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 900
            terminationGracePeriodSeconds: 10
          livenessProbe:
            httpGet: {port: metrics, path: /livez}
            timeoutSeconds: 15
            failureThreshold: 8
            terminationGracePeriodSeconds: 10
          # The threshold outlasts an election, so a lost leader leaves the others ready.
          readinessProbe:
            httpGet: {port: metrics, path: /readyz}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 5
        - name: promote
          args: [pod, promote]
          {{- include "corestone.helperContainer" . | nindent 10 }}
          resources: {{- toYaml .Values.helperResources | nindent 12 }}
          ports:
            - {name: state, containerPort: 2382}
          readinessProbe:
            tcpSocket: {port: state}
            periodSeconds: 2
            timeoutSeconds: 5
      volumes:
        {{- include "corestone.volumes" (list . "member") | nindent 8 }}
        - name: labels
          downwardAPI:
            items:
              - path: revision
                fieldRef: {apiVersion: v1, fieldPath: "metadata.labels['controller-revision-hash']"}
        {{- if .Values.allowBootstrap }}
        - name: marker-api
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt}
              - downwardAPI:
                  items:
                    - path: namespace
                      fieldRef: {apiVersion: v1, fieldPath: metadata.namespace}
        {{- end }}
        {{- with .Values.restore.claim }}
        - name: restore
          persistentVolumeClaim: {claimName: {{ quote . }}, readOnly: true}
        {{- end }}
        {{- with .Values.standby.tlsSecret }}
        - name: source
          secret: {secretName: {{ quote . }}}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        annotations:
          # The members store these URLs. This field is immutable, so Kubernetes refuses a change.
          corestone/peer-urls: {{ include "corestone.scheme" . }}://*.{{ include "corestone.domain" . }}:2380
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
