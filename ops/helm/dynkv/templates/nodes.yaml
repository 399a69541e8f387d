{{- $seeds := list }}
{{- range include "dynkv.founders" . | fromYamlArray }}
{{- $seeds = append $seeds (print .pod (include "dynkv.suffix" $)) }}
{{- end }}
{{- /* One StatefulSet for each zone: only so the founding job knows the zone of a pod. */}}
{{- range .Values.zones | default (list (dict "name" "" "nodes" .Values.nodes)) }}
{{- $name := list $.Release.Name .name | compact | join "-" }}
{{- if gt (len $name) 52 }}
{{- fail (printf "%s has more than 52 characters: choose a shorter release name" $name) }}
{{- end }}
{{- /* Fails before Helm has applied a part of the upgrade. */}}
{{- $claims := list $.Values.storage.size $.Values.storage.className | compact | join " of " }}
{{- $running := lookup "apps/v1" "StatefulSet" $.Release.Namespace $name }}
{{- $before := dig "metadata" "annotations" "dynkv/claims" $claims $running }}
{{- if ne $before $claims }}
{{- $advice := "keep these values, or follow 'Larger disks' in docs/containers.md" }}
{{- fail (printf "Kubernetes cannot change the storage of %s from %q: %s" $name $before $advice) }}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "dynkv.nodeLabels" $ | nindent 4 }}
  annotations: { dynkv/claims: {{ quote $claims }} }
spec:
  serviceName: {{ $.Release.Name }}-nodes
  replicas: {{ if ($.Values.restore).from }}0{{ else }}{{ .nodes }}{{ end }}
  # No node is ready before the founding, and a refill needs all members.
  podManagementPolicy: Parallel
  # ops/helm/restart waits this long, so that the DNS caches of clients have the new address, too.
  minReadySeconds: 30
  # A rolling update ignores the budget, unready pods with lower numbers, and the other zones.
  updateStrategy: { type: OnDelete }
  selector:
    matchLabels: {{- include "dynkv.nodeLabels" $ | nindent 6 }}
      dynkv/set: {{ $name }}
  template:
    metadata:
      labels: {{- include "dynkv.nodeLabels" $ | nindent 8 }}
        dynkv/set: {{ $name }}
      annotations: {{ toJson $.Values.podAnnotations }}
    spec:
      {{- include "dynkv.pod" $ | nindent 6 }}
      {{- $selector := deepCopy $.Values.nodeSelector }}
      {{- if .name }}{{ $_ := set $selector "topology.kubernetes.io/zone" .name }}{{ end }}
      nodeSelector: {{ toJson $selector }}
      {{- if $.Values.separateMachines }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "dynkv.nodeLabels" $ | nindent 18 }}
      {{- end }}
      terminationGracePeriodSeconds: 90
      containers:
        - name: node
          {{- include "dynkv.container" $ | nindent 10 }}
          args: [node, start]
          env:
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            {{- $env := dict
              "DYN_DATA_DIR" "/var/lib/dynkv/data"
              "DYN_LISTEN" "0.0.0.0:7400"
              "DYN_HTTP" "0.0.0.0:7480"
              "DYN_ADVERTISE" (print "$(POD)" (include "dynkv.suffix" $))
              "DYN_SEEDS" (join "," $seeds)
              "DYN_CA" "/etc/dynkv/ca.pem"
              "DYN_CERTIFICATE" "/etc/dynkv/node.pem"
              "DYN_KEY" "/etc/dynkv/node.key"
              "DYN_JOIN" "true"
              "DYN_ZONE" .name
            }}
            {{- with $.Values.cores }}{{ $_ := set $env "DYN_CORES" (toString .) }}{{ end }}
            {{- if $.Values.redis }}{{ $_ := set $env "DYN_REDIS" "0.0.0.0:6379" }}{{ end }}
            {{- range $variable, $value := mergeOverwrite $env $.Values.env }}
            - { name: {{ quote $variable }}, value: {{ quote $value }} }
            {{- end }}
          ports:
            - { name: quic, containerPort: 7400, protocol: UDP }
            {{- range untilStep 1 (include "dynkv.nodesOfPod" $ | int) 1 }}
            - { name: quic-{{ add1 . }}, containerPort: {{ add 7400 . }}, protocol: UDP }
            {{- end }}
            - { name: https, containerPort: 7480, protocol: TCP }
            {{- if $.Values.redis }}
            - { name: redis, containerPort: 6379, protocol: TCP }
            {{- end }}
          # A large store may be rebuilt before the port opens: a day.
          startupProbe:
            httpGet: { path: /livez, port: https, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 43200
          livenessProbe:
            httpGet: { path: /livez, port: https, scheme: HTTPS }
            timeoutSeconds: 5
            failureThreshold: 6
          # It fails until the peers reach the pod and a new disk is refilled, so the budget
          # protects the next pod.
          readinessProbe:
            httpGet: { path: /readyz, port: https, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 5
          # The service sends requests for a moment after the pod is deleted.
          lifecycle: { preStop: { sleep: { seconds: 5 } } }
          resources: {{ include "dynkv.resources" $ }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/dynkv }
            # Single files, because the secret also has the keys of the other pods. Kubernetes does
            # not update such files in a running container.
            {{- range $file, $entry := dict "ca.pem" "ca.pem" "node.pem" "$(POD).pem" "node.key" "$(POD).key" }}
            - name: certificates
              subPathExpr: {{ $entry }}
              mountPath: /etc/dynkv/{{ $file }}
              readOnly: true
            {{- end }}
      volumes:
        - name: certificates
          secret:
            secretName: {{ $.Values.nodeSecret | default (print $.Release.Name "-nodes") }}
            defaultMode: 288 # 0440
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: {{- include "dynkv.claim" $ | nindent 8 }}
{{- end }}
