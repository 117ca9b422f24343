{{/* The prefix of every name. */}}
{{- define "ticketing.name" -}}
{{- $name := .Values.fullnameOverride | default (ternary .Release.Name (printf "%s-ticketing" .Release.Name) (contains "ticketing" .Release.Name)) -}}
{{- $address := printf "%s-node-1.%s.%s.svc.%s:5225" $name $name .Release.Namespace .Values.clusterDomain -}}
{{- /* The revision label of a pod has the StatefulSet's name and a hash, in 63 characters. */ -}}
{{- if or (gt (len $name) 47) (gt (len $address) 120) (not (regexMatch "^[a-z][a-z0-9-]*$" $name)) -}}
{{- fail (printf "cannot name the nodes like %s: the prefix must be a DNS label of up to 47 characters that starts with a letter, and an address can have 120; choose another release name, or set fullnameOverride" $address) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{/* Selects every object of the release. */}}
{{- define "ticketing.release" -}}
app.kubernetes.io/name: ticketing
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* This and the next take a list of the root context and a component. */}}
{{- define "ticketing.selector" -}}
{{ include "ticketing.release" (first .) }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* Everything in `metadata` but the name. */}}
{{- define "ticketing.metadata" -}}
namespace: {{ (first .).Release.Namespace | quote }}
labels:
  {{- include "ticketing.selector" . | nindent 2 }}
  app.kubernetes.io/managed-by: {{ (first .).Release.Service }}
{{- end }}

{{/* Takes a list of the root context and the container that `kubectl exec` should choose over an injected sidecar. */}}
{{- define "ticketing.podAnnotations" -}}
{{ merge (dict) ((first .).Values.podAnnotations | default dict) (dict "kubectl.kubernetes.io/default-container" (last .)) | toJson }}
{{- end }}

{{/* The fields that all pods share. Takes a list of the root context and the values with the pod's placement. */}}
{{- define "ticketing.pod" -}}
{{- $values := (first .).Values -}}
# Service links would add TICKETING_* environment variables.
enableServiceLinks: false
{{- if $values.openShift }}
securityContext: {{ omit ($values.podSecurityContext | default dict) "runAsUser" "runAsGroup" "fsGroup" | toJson }}
{{- else }}
securityContext: {{ toJson $values.podSecurityContext }}
{{- end }}
{{- with $values.imagePullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- with $values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with (last .).nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with (last .).tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* The fields that all containers share. */}}
{{- define "ticketing.container" -}}
image: {{ required "the chart needs an image built from the project's Dockerfile; pass --set image=NAME" .Values.image | quote }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* Covers what the admin pod must have applied before a node starts. */}}
{{- define "ticketing.checksum" -}}
{{ list .Values.settings (empty .Values.tls.existingSecret) | toJson | sha256sum }}
{{- end }}

{{/* The mount and the volume of a certificate that the user has brought. */}}
{{- define "ticketing.tlsMount" -}}
{{- if .Values.tls.existingSecret -}}
- {name: tls, mountPath: /etc/ticketing-tls, readOnly: true}
{{- end }}
{{- end }}

{{- define "ticketing.tlsVolume" -}}
{{- /* `helm upgrade --reuse-values` does not add the defaults of a newer chart. */ -}}
{{- $roots := .Values.tls.roots | default dict -}}
{{- $bundle := or $roots.configMap $roots.secret -}}
{{- if and $roots.configMap $roots.secret -}}
{{- fail "tls.roots names both a ConfigMap and a Secret, but the nodes read one bundle; remove one of the two" -}}
{{- else if and $bundle (not .Values.tls.existingSecret) -}}
{{- fail "tls.roots has no effect, because the cluster has its own CA; set tls.existingSecret at the first install, or remove tls.roots" -}}
{{- else if $bundle -}}
- name: tls
  projected:
    defaultMode: 0440
    sources:
      - secret:
          name: {{ quote .Values.tls.existingSecret }}
          items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]
      - {{ ternary "secret" "configMap" (empty $roots.configMap) }}:
          name: {{ quote $bundle }}
          items: [{key: {{ $roots.key | default "ca.crt" | quote }}, path: ca.crt}]
{{- else if .Values.tls.existingSecret -}}
- name: tls
  secret: {secretName: {{ quote .Values.tls.existingSecret }}, defaultMode: 0440}
{{- end }}
{{- end }}
