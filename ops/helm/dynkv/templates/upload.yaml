{{- if and (.Values.backup).enabled (.Values.upload).to (not (.Values.restore).from) }}
# A job of its own, so that a failed upload does not repeat the backup.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name | trunc 45 | trimSuffix "-" }}-upload
  labels: {{- include "dynkv.labels" . | nindent 4 }}
spec:
  schedule: "0 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      activeDeadlineSeconds: {{ mul 3600 (.Values.backup.deadlineHours | default 21) }}
      backoffLimit: 0
      template:
        metadata:
          labels: {{- include "dynkv.labels" . | nindent 12 }}
            app.kubernetes.io/component: upload
        spec:
          {{- include "dynkv.pod" . | nindent 10 }}
          nodeSelector: {{ toJson .Values.nodeSelector }}
          restartPolicy: Never
          containers:
            - name: rclone
              image: {{ quote .Values.upload.image }}
              securityContext: {{ (include "dynkv.container" . | fromYaml).securityContext | toJson }}
              command: [rclone, copy, /backups, {{ quote .Values.upload.to }}, --immutable,
                --config=/etc/rclone/rclone.conf, --exclude-if-present=manifest.partial,
                --exclude=/lost+found/**, --exclude=.dyn-lock]
              resources: {{ toJson .Values.backup.resources }}
              volumeMounts:
                - { name: backups, mountPath: /backups, readOnly: true }
                - { name: rclone, mountPath: /etc/rclone, readOnly: true }
          volumes:
            - {{- include "dynkv.backupVolume" . | nindent 14 }}
            - name: rclone
              secret:
                secretName: {{ .Release.Name }}-rclone
                defaultMode: 288 # 0440
{{- end }}
