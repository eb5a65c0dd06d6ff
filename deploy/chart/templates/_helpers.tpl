{{/* The name of the cluster, and the prefix of all its objects. */}}
{{- define "stretto.name" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{/* The DNS domain of the replicas. */}}
{{- define "stretto.domain" -}}
{{ include "stretto.name" $ }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The Services' version of IP. With --reuse-values, a release of an older chart lacks the value. */}}
{{- define "stretto.ipFamily" -}}
{{ .Values.ipFamily | default "IPv4" }}
{{- end }}

{{/* The host at which a server listens on all addresses of its pod. */}}
{{- define "stretto.wildcard" -}}
{{ eq (include "stretto.ipFamily" $) "IPv6" | ternary "[::]" "0.0.0.0" }}
{{- end }}

{{/* The values on which replicas and their data must agree. Volumes store this text: keep its form. */}}
{{- define "stretto.identity" -}}
replicas={{ .Values.replicas }},service={{ .Values.service }},protocol={{ .Values.protocol }}
{{- end }}

{{/* The labels of a component. Takes (list $ COMPONENT). */}}
{{- define "stretto.labels" -}}
app.kubernetes.io/name: stretto
app.kubernetes.io/instance: {{ include "stretto.name" (first .) | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/*
The selector of a workload. Takes (list $ COMPONENT). Selectors are immutable, so the API server
refuses another identity even where checks.yaml cannot look up the volumes, as in `helm template`.
*/}}
{{- define "stretto.selector" -}}
{{ include "stretto.labels" . }}
stretto/identity: {{ include "stretto.identity" (first .) | sha256sum | trunc 16 | quote }}
{{- end }}

{{- define "stretto.config" -}}
name = {{ include "stretto.name" $ | quote }}
service = {{ .Values.service | quote }}
protocol = {{ .Values.protocol | quote }}
durability = "disk"
security = "keys"

{{ .Values.settings | default "" | trim }}
{{ range until (int .Values.replicas) }}
[[replicas]]
host = "{{ include "stretto.name" $ }}-{{ . }}.{{ include "stretto.domain" $ }}"
port = 7000
{{ end }}
[http]
listen = "{{ include "stretto.wildcard" $ }}:7200"
insecure = true # no TLS; the token is in STRETTO_HTTP_TOKEN
{{- end }}

{{/*
A pod carries its cluster.toml as an annotation. A ConfigMap would change for all pods at once,
even if the API server then refused the rest of the upgrade.
*/}}
{{- define "stretto.podAnnotations" -}}
stretto/config: |
  {{- include "stretto.config" . | nindent 2 }}
{{- with .Values.podAnnotations }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* The source of a projected volume that turns that annotation into a file. */}}
{{- define "stretto.configSource" -}}
- downwardAPI:
    items:
      - path: cluster.toml
        fieldRef:
          fieldPath: metadata.annotations['stretto/config']
{{- end }}

{{/* The fields that all pods share. */}}
{{- define "stretto.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- end }}

{{- define "stretto.image" -}}
"{{ .Values.image.repository }}:{{ .Values.image.tag }}"
{{- end }}

{{/*
Another image may have other libraries, so it counts as other code. Only `adaptive` serves while the
replicas have different code: other protocols would pause at each new image.
*/}}
{{- define "stretto.labelEnv" -}}
{{- if eq .Values.protocol "adaptive" }}
- name: STRETTO_LABEL
  value: {{ include "stretto.image" . }}
{{- end }}
{{- end }}

{{/* The fields that all containers share. */}}
{{- define "stretto.container" -}}
image: {{ include "stretto.image" . }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
command: [stretto]
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* The Secret with the cluster's keys. */}}
{{- define "stretto.secret" -}}
{{ .Values.secretName | default (printf "%s-keys" (include "stretto.name" $)) }}
{{- end }}

{{/* The environment of the replicas and of the hook, which must judge the code as they will. */}}
{{- define "stretto.adminEnv" -}}
- name: STRETTO_CLUSTER
  value: /etc/stretto/cluster.toml
- name: STRETTO_KEYS
  value: /etc/stretto/cluster.keys
{{- include "stretto.labelEnv" . }}
{{- with .Values.accept }}
- name: STRETTO_ACCEPT
  value: {{ quote . }}
{{- end }}
{{- range .Values.env }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{/* The volumes of the replicas and of the hook, without the data. */}}
{{- define "stretto.adminVolumes" -}}
- name: config
  projected:
    defaultMode: 0440
    sources:
      {{- include "stretto.configSource" . | nindent 6 }}
      - secret:
          name: {{ include "stretto.secret" . | quote }}
          items:
            - { key: cluster.keys, path: cluster.keys }
- name: tmp
  emptyDir: {}
{{- end }}

{{/*
Empty unless a majority of the replicas is ready. Without one the hook would fail, and block the
upgrade that starts or repairs the cluster. The hook cannot decide this itself: a network policy or
wrong keys look to it like a cluster that is down. `helm template` sees no cluster.
*/}}
{{- define "stretto.isServing" -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "stretto.name" $) }}
{{- $ready := min (dig "spec" "replicas" 0 $set) (dig "status" "readyReplicas" 0 $set) }}
{{- if gt $ready (div .Values.replicas 2) }}true{{ end }}
{{- end }}

{{/* Preferred anti-affinity among the pods of a component. Takes (list $ COMPONENT). */}}
{{- define "stretto.spread" -}}
preferredDuringSchedulingIgnoredDuringExecution:
  {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
  - weight: 100
    podAffinityTerm:
      topologyKey: {{ . }}
      labelSelector:
        matchLabels:
          {{- include "stretto.labels" $ | nindent 10 }}
  {{- end }}
{{- end }}
