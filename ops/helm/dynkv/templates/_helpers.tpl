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

{{- define "dynkv.pods" -}}
{{- $pods := ternary .Values.nodes 0 (empty .Values.zones) }}
{{- range .Values.zones }}{{ $pods = add $pods .nodes }}{{ end }}
{{- int $pods }}
{{- end }}

{{- define "dynkv.nodesOfPod" -}}
{{ div (.Values.cores | default 0) 2 | max 1 | min 64 }}
{{- end }}

{{/* An installed release keeps its partitions, because the founding job runs again with them. */}}
{{- define "dynkv.partitions" -}}
{{- $partitions := 256 }}
{{- $installed := lookup "v1" "Service" .Release.Namespace (print .Release.Name "-nodes") }}
{{- if .Values.founding.partitions }}
{{- $partitions = .Values.founding.partitions }}
{{- else if $installed }}
{{- $partitions = dig "metadata" "annotations" "dynkv/partitions" 256 $installed }}
{{- else if .Values.cores }}
{{- $wanted := mul 40 (include "dynkv.pods" .) (include "dynkv.nodesOfPod" .) }}
{{- range until 8 }}{{ if lt $partitions $wanted }}{{ $partitions = mul 2 $partitions }}{{ end }}{{ end }}
{{- end }}
{{- int $partitions }}
{{- end }}

{{- define "dynkv.resources" -}}
{{- $resources := deepCopy .Values.resources }}
{{- if .Values.cores }}
{{- $_ := mergeOverwrite $resources (dict "requests" (dict "cpu" (toString .Values.cores))) }}
{{- $cpu := dig "limits" "cpu" .Values.cores $resources | toString }}
{{- if lt (trimSuffix "m" $cpu | float64) (mulf .Values.cores (ternary 1000 1 (hasSuffix "m" $cpu))) }}
{{- fail "resources.limits.cpu is below cores: raise or remove the limit, or lower cores" }}
{{- end }}
{{- $limit := dig "limits" "memory" "" $resources | toString }}
{{- $least := mul 128 (include "dynkv.nodesOfPod" .) }}
{{- $mebibytes := mul (regexFind "^[0-9]+" $limit | atoi) (ternary 1024 1 (hasSuffix "Gi" $limit)) }}
{{- if and (regexMatch "^[0-9]+[MG]i$" $limit) (lt $mebibytes $least) }}
{{- fail (printf "the nodes of %v cores need %dMi: raise resources.limits.memory" .Values.cores $least) }}
{{- end }}
{{- end }}
{{- toJson $resources }}
{{- end }}

{{- define "dynkv.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- if not .Values.platformAssignsUser }}
  runAsUser: 7400
  runAsGroup: 7400
  fsGroup: 7400
  {{- end }}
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

{{- define "dynkv.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.storage.className }}
storageClassName: {{ quote . }}
{{- end }}
resources: { requests: { storage: {{ quote .Values.storage.size }} } }
{{- end }}

{{- define "dynkv.backupVolume" -}}
name: backups
persistentVolumeClaim:
  claimName: {{ required "set backup.claim to the claim for the backups" .Values.backup.claim | quote }}
{{- end }}
