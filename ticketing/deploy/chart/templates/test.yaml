{{- $name := include "ticketing.name" . -}}
{{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" -}}
{{- $annotations := merge $hook (include "ticketing.podAnnotations" (list . "test") | fromJson) -}}
{{- $metadata := merge (include "ticketing.metadata" (list . "test") | fromYaml) (dict "name" (printf "%s-test" $name) "labels" .Values.podLabels "annotations" $annotations) -}}
# `helm test` takes a lock as an application would.
apiVersion: v1
kind: Pod
metadata:
  {{- toYaml $metadata | nindent 2 }}
spec:
  {{- include "ticketing.pod" (list . .Values.admin) | nindent 2 }}
  automountServiceAccountToken: false
  restartPolicy: Never
  containers:
    - name: test
      {{- include "ticketing.container" . | nindent 6 }}
      command: [ticketing, run, helm-test, --wait, "60", --, "true"]
      workingDir: /etc/ticketing
      volumeMounts:
        - {name: client, mountPath: /etc/ticketing, readOnly: true}
      resources: {{ toJson .Values.admin.resources }}
  volumes:
    - name: client
      secret: {secretName: {{ $name }}-client, defaultMode: 0440}
