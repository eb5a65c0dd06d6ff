{{- /* Fails an upgrade before it changes any object, if the new image does not fit the data or the clients. */}}
{{- if include "stretto.isServing" . }}
{{- $labels := include "stretto.labels" (list . "check") }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "stretto.name" $ }}-check
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- $labels | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # `helm uninstall` would leave a failed one behind.
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        {{- $labels | nindent 8 }}
      annotations:
        {{- include "stretto.podAnnotations" . | nindent 8 }}
    spec:
      {{- include "stretto.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: check
          {{- include "stretto.container" . | nindent 10 }}
          args: [deploy, --check]
          env:
            {{- include "stretto.adminEnv" . | nindent 12 }}
          # It loads the whole state, as a replica does.
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - { name: config, mountPath: /etc/stretto, readOnly: true }
            - { name: tmp, mountPath: /tmp }
      volumes:
        {{- include "stretto.adminVolumes" . | nindent 8 }}
{{- end }}
