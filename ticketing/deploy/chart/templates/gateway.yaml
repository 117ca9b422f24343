{{- if .Values.gateway.enabled }}
{{- if and .Values.tls.existingSecret (not .Values.gateway.tlsSecret) }}
{{- fail "with tls.existingSecret the cluster has no CA that could issue the gateway's certificate; set gateway.tlsSecret" }}
{{- end }}
{{- $name := printf "%s-gateway" (include "ticketing.name" .) }}
{{- $gateway := list . "gateway" -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  {{- include "ticketing.metadata" $gateway | nindent 2 }}
spec:
  selector:
    {{- include "ticketing.selector" $gateway | nindent 4 }}
  ports:
    - {name: https, port: 8225}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  {{- include "ticketing.metadata" $gateway | nindent 2 }}
spec:
  maxUnavailable: 1
  # Otherwise a cluster that is down would block every drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "ticketing.selector" $gateway | nindent 6 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  {{- include "ticketing.metadata" $gateway | nindent 2 }}
spec:
  replicas: {{ int .Values.gateway.replicas }}
  selector:
    matchLabels:
      {{- include "ticketing.selector" $gateway | nindent 6 }}
  template:
    metadata:
      labels: {{ merge (include "ticketing.selector" $gateway | fromYaml) .Values.podLabels | toJson }}
      annotations: {{ include "ticketing.podAnnotations" (list . "gateway") }}
    spec:
      {{- include "ticketing.pod" (list . .Values.gateway) | nindent 6 }}
      automountServiceAccountToken: false
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "ticketing.selector" $gateway | nindent 14 }}
      containers:
        - name: gateway
          {{- include "ticketing.container" . | nindent 10 }}
          command: [ticketing, gateway, --listen, "[::]:8225", --cert, /etc/gateway-tls/tls.crt, --key, /etc/gateway-tls/tls.key]
          workingDir: /etc/ticketing
          volumeMounts:
            - {name: config, mountPath: /etc/ticketing, readOnly: true}
            - {name: tls, mountPath: /etc/gateway-tls, readOnly: true}
          ports:
            - {name: https, containerPort: 8225}
          # The Service sends new connections to a deleted pod for a moment longer.
          lifecycle:
            preStop: {exec: {command: [sleep, "5"]}}
          livenessProbe:
            httpGet: {path: /livez, port: https, scheme: HTTPS}
            initialDelaySeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: https, scheme: HTTPS}
            periodSeconds: 3
            timeoutSeconds: 3
          resources: {{ toJson .Values.gateway.resources }}
      volumes:
        - name: config
          secret: {secretName: {{ $name }}, defaultMode: 0440}
        - name: tls
          secret: {secretName: {{ .Values.gateway.tlsSecret | default $name | quote }}, defaultMode: 0440}
{{- end }}
