{{- define "dynkv.restore" -}}
{{- $values := .root.Values }}
{{- $advice := "give the record of `dyn cert revoke` with --set-file restore.revoked=FILE, or set restore.revoked=none if nothing was revoked since the backup" }}
{{- $revoked := required $advice $values.restore.revoked -}}
# A refusal does not go away by itself.
backoffLimit: 0
template:
  metadata:
    labels: {{- include "dynkv.labels" .root | nindent 6 }}
      app.kubernetes.io/component: restore
    annotations: { dynkv/revoked: {{ quote $revoked }} }
  spec:
    {{- include "dynkv.pod" .root | nindent 4 }}
    {{- $selector := deepCopy $values.nodeSelector }}
    {{- if .zone }}{{ $_ := set $selector "topology.kubernetes.io/zone" .zone }}{{ end }}
    nodeSelector: {{ toJson $selector }}
    restartPolicy: Never
    containers:
      - name: restore
        {{- include "dynkv.container" .root | nindent 8 }}
        args:
          - snapshot
          - restore
          - /backups/{{ $values.restore.from }}
          - --node={{ dig "nodes" .pod .pod $values.restore }}
          - --data-dir={{ $values.env.DYN_DATA_DIR | default "/var/lib/dynkv/data" }}
          - --whole-cluster
          - --revoked={{ ternary "none" "/etc/dynkv/revoked.json" (eq $revoked "none") }}
          {{- with $values.restore.generation }}
          - --generation={{ int . }}
          {{- end }}
        resources: {{ include "dynkv.resources" .root }}
        volumeMounts:
          - { name: backups, mountPath: /backups, readOnly: true }
          - { name: data, mountPath: /var/lib/dynkv }
          - { name: revoked, mountPath: /etc/dynkv, readOnly: true }
    volumes:
      - name: revoked
        downwardAPI:
          items:
            - path: revoked.json
              fieldRef: { fieldPath: "metadata.annotations['dynkv/revoked']" }
      - {{- include "dynkv.backupVolume" .root | nindent 8 }}
      - name: data
        persistentVolumeClaim: { claimName: data-{{ .pod }} }
{{- end }}
{{- if (.Values.restore).from }}
{{- range $zone := .Values.zones | default (list (dict "name" "" "nodes" .Values.nodes)) }}
{{- $set := list $.Release.Name $zone.name | compact | join "-" }}
{{- range $index := until (int $zone.nodes) }}
{{- $pod := printf "%s-%d" $set $index }}
{{- if not (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (print "data-" $pod)) }}
---
# The StatefulSet would create this claim only with its pod. Helm must never delete it.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $pod }}
  labels: {{- include "dynkv.nodeLabels" $ | nindent 4 }}
    dynkv/set: {{ $set }}
  annotations: { helm.sh/resource-policy: keep }
spec: {{- include "dynkv.claim" $ | nindent 2 }}
{{- end }}
{{- $spec := include "dynkv.restore" (dict "root" $ "pod" $pod "zone" $zone.name) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  # A job cannot be changed, so a changed one has another name.
  name: {{ $pod | trunc 46 | trimSuffix "-" }}-restore-{{ sha256sum $spec | trunc 8 }}
  labels: {{- include "dynkv.labels" $ | nindent 4 }}
    app.kubernetes.io/component: restore
spec: {{- $spec | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}
