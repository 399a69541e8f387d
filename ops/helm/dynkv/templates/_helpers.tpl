{{- define "dynkv.labels" -}}
app.kubernetes.io/name: dynkv
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "dynkv.nodeLabels" -}}
{{ include "dynkv.labels" . }}
app.kubernetes.io/component: node
{{- end }}

{{/* What follows the name of a pod in its address. */}}
{{- define "dynkv.suffix" -}}
.{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:7400
{{- end }}

{{/* The three founders, which are also the seeds. Growth changes neither, so it restarts no pod. */}}
{{- define "dynkv.founders" -}}
{{- range $index := until 3 }}
{{- if $.Values.zones }}
{{- $zone := (index $.Values.zones $index).name }}
- { pod: "{{ $.Release.Name }}-{{ $zone }}-0", options: ",zone={{ $zone }}" }
{{- else }}
- { pod: "{{ $.Release.Name }}-{{ $index }}", options: "" }
{{- end }}
{{- end }}
{{- end }}

{{- define "dynkv.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 7400
  runAsGroup: 7400
  fsGroup: 7400
  # Otherwise each start would open all files to the group.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
{{- range . }}
  - name: {{ quote . }}
{{- end }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end }}

{{- define "dynkv.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: { drop: [ALL] }
{{- end }}
