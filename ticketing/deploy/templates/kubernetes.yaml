apiVersion: v1
kind: Service
metadata:
  name: "<<service>>"
  namespace: "<<namespace>>"
  labels: {app: ticketing}
spec:
  clusterIP: None
  # Nodes must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {app: ticketing}
  ports: <<service_ports>>
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ticketing
  namespace: "<<namespace>>"
spec:
  # Otherwise a cluster that is down would block every drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  # One less than the voters. `maxUnavailable` would follow the number of pods instead.
  minAvailable: <<min_available>>
  selector:
    matchLabels: {app: ticketing}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: node
  namespace: "<<namespace>>"
spec:
  serviceName: "<<service>>"
  # Change this only through `ticketing resize`.
  replicas: <<replicas>>
  # Pod names equal node names: node-1, node-2, ...
  ordinals: {start: 1}
  # Bootstrap needs all nodes at once.
  podManagementPolicy: Parallel
  # With an explicit partition, every new pod gets the newest template.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  selector:
    matchLabels: {app: ticketing}
  template:
    metadata:
      labels: {app: ticketing}
      annotations:
        kubectl.kubernetes.io/default-container: ticketing
        # Restarts the pods when a setting changes that a node reads only at its start.
        checksum/settings: "<<checksum>>"
    spec:
      # A stopping node waits up to node.stop_wait_s for the leader's approval, and then saves its state.
      terminationGracePeriodSeconds: <<grace_s>>
      automountServiceAccountToken: false
      # Service links would add TICKETING_* environment variables.
      enableServiceLinks: false
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: ticketing}
      securityContext:
        runAsUser: 10001
        runAsGroup: 10001
        runAsNonRoot: true
        fsGroup: 10001
        # The default would change the group and mode of every file at each start.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: permit
          image: &image <<image>>
          command: [sh, -ec]
          args:
            - |
              <<prepare>>
          env: &env
            - name: ORDINAL
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            # After a crash, auto_recover trusts a volume only on the host that wrote it.
            - name: TICKETING_HOST_ID
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          securityContext: &restricted
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: &mounts
            - {name: node, mountPath: /node}
            # Read in place. A copy or a subPath mount would never see a rotated Secret.
            - {name: config, mountPath: /etc/ticketing, readOnly: true}
      containers:
        - name: ticketing
          image: *image
          command: [ticketing, node, start, --config, "/etc/ticketing/node-$(ORDINAL).toml"]
          # Lets `kubectl exec POD -- ticketing ...` find client.toml and admin.toml.
          workingDir: /etc/ticketing
          env: *env
          securityContext: *restricted
          volumeMounts: *mounts
          ports: <<container_ports>>
          # Liveness ignores quorum and tolerates a busy host, because a node that is killed loses its state.
          livenessProbe:
            httpGet: {path: /livez, port: admin, scheme: <<scheme>>}
            initialDelaySeconds: 10
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            # The disruption budget counts ready pods, so a node that does not vote yet must not be ready.
            httpGet: {path: "/readyz?voter=true", port: admin, scheme: <<scheme>>}
            periodSeconds: 3
            timeoutSeconds: 3
          resources:
            # No CPU limit: a throttled node misses heartbeats.
            requests: {cpu: "1", memory: 512Mi}
            # This holds all that the default limits admit. Nodes that run out together lose every lock.
            limits: {memory: 6Gi}
      volumes:
        - name: config
          secret: {secretName: "<<service>>-nodes", defaultMode: 0440}
  volumeClaimTemplates:
    - metadata: {name: node}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: <<storage>>}}
