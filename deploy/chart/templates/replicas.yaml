{{- $component := list . "replica" }}
{{- $labels := include "stretto.labels" $component -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "stretto.name" $ | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  clusterIP: None
  ipFamilies: [{{ include "stretto.ipFamily" $ }}]
  # Replicas must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    {{- $labels | nindent 4 }}
  ports:
    - { name: stretto-tcp, port: 7000, protocol: TCP }
    - { name: stretto-udp, port: 7000, protocol: UDP }
    - { name: metrics, port: 7200, protocol: TCP }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "stretto.name" $ | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- $labels | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "stretto.name" $ | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  serviceName: {{ include "stretto.name" $ | quote }}
  replicas: {{ if .Values.stopped }}0{{ else }}{{ .Values.replicas }}{{ end }}
  # The default policy waits until the first pod is ready, which takes a majority.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "stretto.selector" $component | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "stretto.selector" $component | nindent 8 }}
      annotations:
        {{- include "stretto.podAnnotations" . | nindent 8 }}
    spec:
      {{- include "stretto.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      affinity:
        podAntiAffinity:
          {{- include "stretto.spread" $component | nindent 10 }}
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- $labels | nindent 18 }}
          {{- end }}
      containers:
        - name: replica
          {{- include "stretto.container" . | nindent 10 }}
          args:
            - replica
            - --at=$(POD_NAME).{{ include "stretto.domain" . }}:7000
            - --data=/data/replica
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: STRETTO_HTTP_TOKEN
              valueFrom:
                secretKeyRef: { name: {{ include "stretto.secret" . | quote }}, key: http-token }
            {{- include "stretto.adminEnv" . | nindent 12 }}
          ports:
            - { name: stretto-tcp, containerPort: 7000, protocol: TCP }
            - { name: stretto-udp, containerPort: 7000, protocol: UDP }
            - { name: metrics, containerPort: 7200, protocol: TCP }
          startupProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /livez, port: metrics }
            timeoutSeconds: 10
            failureThreshold: 12
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            # Cached DNS records of a replaced pod must expire before an upgrade stops the next one.
            # minReadySeconds would not do: Kubernetes can ignore it with the Parallel policy.
            initialDelaySeconds: 40
            periodSeconds: 5
            timeoutSeconds: 5
          lifecycle:
            # Process 1 would lose a SIGTERM that comes while Python itself starts.
            preStop:
              sleep: { seconds: 1 }
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - { name: config, mountPath: /etc/stretto, readOnly: true }
            - { name: data, mountPath: /data }
            - { name: tmp, mountPath: /tmp }
      volumes:
        {{- include "stretto.adminVolumes" . | nindent 8 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        annotations:
          stretto/identity: {{ include "stretto.identity" . | quote }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size | quote }} }
