apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "dynkv.labels" . | nindent 4 }}
spec:
  # Not `maxUnavailable`, which overlooks a StatefulSet while none of its pods exists.
  minAvailable: {{ sub (include "dynkv.pods" .) 1 }}
  selector:
    matchLabels: {{- include "dynkv.nodeLabels" . | nindent 6 }}
