{{- $name := include "ticketing.name" . }}
{{- $admin := list . "admin" }}
{{- $secrets := list "cluster" "nodes" "client" }}
{{- $usersSecrets := dict "tls.existingSecret" .Values.tls.existingSecret "credentials.existingSecret" .Values.credentials.existingSecret "tls.roots.secret" (.Values.tls.roots | default dict).secret }}
{{- if .Values.gateway.enabled }}
{{- $secrets = append $secrets "gateway" }}
{{- $_ := set $usersSecrets "gateway.tlsSecret" .Values.gateway.tlsSecret }}
{{- end }}
{{- if .Values.monitoring.enabled }}
{{- $secrets = append $secrets "monitoring" }}
{{- end }}
{{- range $value, $secret := $usersSecrets }}
{{- range $secrets }}
{{- if eq (toString $secret) (printf "%s-%s" $name .) }}
{{- fail (printf "%s cannot be %s, because the chart needs that name for a Secret of its own; give your Secret another name" $value $secret) }}
{{- end }}
{{- end }}
{{- end }}
{{- $gatewayHosts := list }}
{{- if and .Values.gateway.enabled (not .Values.gateway.tlsSecret) }}
{{- $host := printf "%s-gateway.%s" $name .Release.Namespace }}
{{- $gatewayHosts = list (printf "%s-gateway" $name) $host (printf "%s.svc" $host) (printf "%s.svc.%s" $host .Values.clusterDomain) }}
{{- end }}
{{- /* `Release` in ticketing/operate/deploy/kubernetes/release.py reads this. */}}
{{- $values := dict
  "name" $name
  "helmName" .Release.Name
  "namespace" .Release.Namespace
  "clusterDomain" .Values.clusterDomain
  "nodes" (int .Values.nodes)
  "settings" (dict "tables" .Values.settings "checksum" (include "ticketing.checksum" .))
  "ownCertificate" (not (empty .Values.tls.existingSecret))
  "ownCredentials" (not (empty .Values.credentials.existingSecret))
  "clientId" (not (empty .Values.clientId))
  "gateway" .Values.gateway.enabled
  "gatewayHosts" $gatewayHosts
  "monitoring" .Values.monitoring.enabled
-}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}-admin
  {{- include "ticketing.metadata" $admin | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-admin
  {{- include "ticketing.metadata" $admin | nindent 2 }}
rules:
  # The pod creates Secrets by server-side apply, so the names limit `create` too.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, create, patch]
    resourceNames:
      {{- range $secrets }}
      - {{ $name }}-{{ . }}
      {{- end }}
  # A changed annotation makes the kubelet refresh a pod's Secret at once. The admin pod deletes a pod that cannot
  # start and has an outdated revision of the StatefulSet.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, patch, delete]
    resourceNames:
      {{- range untilStep 1 6 1 }}
      - {{ $name }}-node-{{ . }}
      {{- end }}
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get]
    resourceNames:
      {{- range untilStep 1 6 1 }}
      - node-{{ $name }}-node-{{ . }}
      {{- end }}
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get]
    resourceNames: [{{ $name }}-node]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [get, patch]
    resourceNames: [{{ $name }}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-admin
  {{- include "ticketing.metadata" $admin | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-admin}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-admin, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-admin
  {{- include "ticketing.metadata" $admin | nindent 2 }}
spec:
  replicas: 1
  # With a single pod, `kubectl exec` and `kubectl logs` find the one that has the current values.
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- include "ticketing.selector" $admin | nindent 6 }}
  template:
    metadata:
      labels: {{ merge (include "ticketing.selector" $admin | fromYaml) .Values.podLabels | toJson }}
      annotations: {{ include "ticketing.podAnnotations" (list . "admin") }}
    spec:
      {{- include "ticketing.pod" (list . .Values.admin) | nindent 6 }}
      # Otherwise Recreate would wait for ever for a pod on a dead worker. Two admin processes at once are harmless,
      # because a write to the stored directory fails unless its writer has seen the previous one.
      terminationGracePeriodSeconds: 0
      serviceAccountName: {{ $name }}-admin
      containers:
        - name: admin
          {{- include "ticketing.container" . | nindent 10 }}
          command: [ticketing, deploy, admin-pod]
          workingDir: /admin
          env:
            - name: TICKETING_CHART_VALUES
              value: {{ toJson $values | quote }}
          volumeMounts:
            - {name: directory, mountPath: /admin}
            {{- include "ticketing.tlsMount" . | nindent 12 }}
            {{- if .Values.credentials.existingSecret }}
            - {name: credentials, mountPath: /etc/ticketing-credentials, readOnly: true}
            {{- end }}
          # The pod is ready when it has applied the values, so that `helm upgrade --wait` includes a resize.
          readinessProbe:
            exec: {command: [test, -e, /admin/ready]}
            periodSeconds: 3
            timeoutSeconds: 3
          resources: {{ toJson .Values.admin.resources }}
      volumes:
        # In memory, because the directory holds the CA key.
        - name: directory
          emptyDir: {medium: Memory, sizeLimit: 16Mi}
        {{- include "ticketing.tlsVolume" . | nindent 8 }}
        {{- with .Values.credentials.existingSecret }}
        - name: credentials
          secret: {secretName: {{ quote . }}, defaultMode: 0440, optional: true}
        {{- end }}
