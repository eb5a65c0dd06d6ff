{{- range $kind, $gateway := .Values.gateways }}
{{- if $gateway.enabled }}
{{- $name := printf "%s-%s" (include "stretto.name" $) $kind }}
{{- $component := list $ $kind }}
{{- $labels := include "stretto.labels" $component }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  ipFamilies: [{{ include "stretto.ipFamily" $ }}]
  selector:
    {{- $labels | nindent 4 }}
  ports:
    - { name: gateway, port: {{ $gateway.port }}, targetPort: gateway }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  replicas: {{ if $.Values.stopped }}0{{ else }}{{ $gateway.replicas }}{{ end }}
  # A new HTTP gateway is ready only once the replicas have switched to its image. The old ones serve until then.
  strategy:
    rollingUpdate: { maxUnavailable: 0 }
  progressDeadlineSeconds: 86400
  selector:
    matchLabels:
      {{- include "stretto.selector" $component | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "stretto.selector" $component | nindent 8 }}
      annotations:
        {{- include "stretto.podAnnotations" $ | nindent 8 }}
    spec:
      {{- include "stretto.pod" $ | nindent 6 }}
      affinity:
        podAntiAffinity:
          {{- include "stretto.spread" $component | nindent 10 }}
      containers:
        - name: gateway
          {{- include "stretto.container" $ | nindent 10 }}
          args:
            {{- if eq $kind "http" }}
            - gateway
            - --allow-host={{ $name }}
            - --allow-host={{ $name }}.{{ $.Release.Namespace }}
            - --allow-host={{ $name }}.{{ $.Release.Namespace }}.svc
            - --allow-host={{ $name }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
            {{- else }}
            - redis
            {{- end }}
            - --config=/etc/stretto/cluster.toml
            - --listen={{ include "stretto.wildcard" $ }}:{{ $gateway.port }}
            - --password-file=/etc/stretto/password
            {{- if $gateway.tlsSecretName }}
            - --certificate=/etc/stretto/tls.crt
            - --key=/etc/stretto/tls.key
            {{- else }}
            - --insecure
            {{- end }}
            {{- range $gateway.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: STRETTO_KEYS
              value: /etc/stretto/gateway.keys
            {{- include "stretto.labelEnv" $ | nindent 12 }}
            {{- range $.Values.env }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - { name: gateway, containerPort: {{ $gateway.port }} }
          livenessProbe:
            {{- if eq $kind "http" }}
            httpGet: { path: /livez, port: gateway, scheme: {{ empty $gateway.tlsSecretName | ternary "HTTP" "HTTPS" }} }
            {{- else }}
            tcpSocket: { port: gateway }
            {{- end }}
            timeoutSeconds: 10
            failureThreshold: 12
          readinessProbe:
            {{- if eq $kind "http" }}
            httpGet: { path: /readyz, port: gateway, scheme: {{ empty $gateway.tlsSecretName | ternary "HTTP" "HTTPS" }} }
            {{- else }}
            tcpSocket: { port: gateway }
            {{- end }}
            periodSeconds: 5
            timeoutSeconds: 5
          lifecycle:
            # Serves on while the nodes take this pod out of the Service.
            preStop:
              sleep: { seconds: 5 }
          resources: {{ toJson $gateway.resources }}
          volumeMounts:
            - { name: config, mountPath: /etc/stretto, readOnly: true }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - name: config
          projected:
            defaultMode: 0440
            sources:
              {{- include "stretto.configSource" $ | nindent 14 }}
              - secret:
                  name: {{ $gateway.secretName | default (printf "%s-gateway" (include "stretto.name" $)) | quote }}
                  items:
                    - { key: gateway.keys, path: gateway.keys }
                    - { key: password, path: password }
              {{- with $gateway.tlsSecretName }}
              - secret:
                  name: {{ quote . }}
                  items:
                    - { key: tls.crt, path: tls.crt }
                    - { key: tls.key, path: tls.key }
              {{- end }}
        - name: tmp
          emptyDir: {}
{{- end }}
{{- end }}
