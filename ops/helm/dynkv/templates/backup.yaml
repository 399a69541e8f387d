{{- if and (.Values.backup).enabled (not (.Values.restore).from) }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name | trunc 45 | trimSuffix "-" }}-backup
  labels: {{- include "dynkv.labels" . | nindent 4 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A job that hangs, or whose pod cannot start, would block all later ones.
      activeDeadlineSeconds: {{ mul 3600 (.Values.backup.deadlineHours | default 21) }}
      # Each further attempt continues the fetch.
      backoffLimit: 6
      # The backup is kept although too many members were absent. Another one would be no better.
      podFailurePolicy:
        rules:
          - { action: FailJob, onExitCodes: { operator: In, values: [7] } }
      template:
        metadata:
          labels: {{- include "dynkv.labels" . | nindent 12 }}
            app.kubernetes.io/component: backup
        spec:
          {{- include "dynkv.pod" . | nindent 10 }}
          nodeSelector: {{ toJson .Values.nodeSelector }}
          # The logs of failed attempts stay.
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "dynkv.container" . | nindent 14 }}
              args: [snapshot, backup, --to=/backups, --keep={{ int .Values.backup.keep }}]
              env:
                - { name: DYN_CLUSTER, value: /etc/dynkv/ops.toml }
                - { name: DYN_BACKUP_SCHEDULED, value: "true" }
              resources: {{ toJson .Values.backup.resources }}
              volumeMounts:
                - { name: backups, mountPath: /backups }
                - { name: ops, mountPath: /etc/dynkv, readOnly: true }
          volumes:
            - {{- include "dynkv.backupVolume" . | nindent 14 }}
            - name: ops
              secret:
                {{- $ofFounding := .Values.founding.secret | default (print .Release.Name "-ops") }}
                secretName: {{ .Values.backup.secret | default $ofFounding }}
                defaultMode: 288 # 0440
{{- end }}
