# The names of the pods. Nodes need each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "dynkv.labels" . | nindent 4 }}
  {{- $partitions := include "dynkv.partitions" . }}
  {{- if ne $partitions "256" }}
  annotations: { dynkv/partitions: {{ quote $partitions }} }
  {{- end }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "dynkv.nodeLabels" . | nindent 4 }}
  ports:
    - { name: quic, port: 7400, targetPort: quic, protocol: UDP }
    - { name: https, port: 7480, targetPort: https, protocol: TCP }
---
# For HTTP, gRPC and Redis clients: any ready node.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "dynkv.labels" . | nindent 4 }}
spec:
  selector: {{- include "dynkv.nodeLabels" . | nindent 4 }}
  ports:
    - { name: https, port: 7480, targetPort: https, protocol: TCP }
    {{- if .Values.redis }}
    - { name: redis, port: 6379, targetPort: redis, protocol: TCP }
  # Only the gateway that has made a cursor of SCAN knows it.
  sessionAffinity: ClientIP
    {{- end }}
