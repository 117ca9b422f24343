# Three nodes on Kubernetes. Make the cluster's folder with the pods' own names first:
#
#   ticketing init --nodes 3 \
#     --host node-1.ticketing.default.svc.cluster.local \
#     --host node-2.ticketing.default.svc.cluster.local \
#     --host node-3.ticketing.default.svc.cluster.local
#   for n in 1 2 3; do kubectl create secret generic ticketing-node-$n \
#     --from-file=ticketing-cluster/node-$n/node.toml --from-file=ticketing-cluster/node-$n/tls \
#     --from-file=ticketing-cluster/node-$n/state/permit.json; done
#
# (namespace `default`; put another name into the hosts where it is another one.) State is in memory: what the volume
# keeps is the record that this place has taken part in a domain, without which a new process must not form one.
#
# What must stay as it is:
#  - /livez alone for liveness. A missing majority must never restart pods: a restart costs a node its state.
#  - no liveness failure within 30 s, so that a busy machine is not taken for a dead process.
#  - terminationGracePeriodSeconds 60: a node asks for leave before it stops.
#  - one disruption at a time, rolling updates one pod after another, each only when the former is whole again.
apiVersion: v1
kind: Service
metadata:
  name: ticketing
  labels: {app: ticketing}
spec:
  clusterIP: None
  # Nodes must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {app: ticketing}
  ports:
    - {name: client, port: 5225}
    - {name: peer, port: 6225}
    - {name: admin, port: 7225}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ticketing
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: ticketing}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: node
spec:
  serviceName: ticketing
  replicas: 3
  # node-1, node-2, node-3, as the places are called.
  ordinals: {start: 1}
  # All at once: a domain forms only when all of its places are up.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  # A pod that is ready counts as available only after the new member has taken its place.
  minReadySeconds: 30
  selector:
    matchLabels: {app: ticketing}
  template:
    metadata:
      labels: {app: ticketing}
      annotations:
        # For a Prometheus that goes by annotations and has no admin token: `metrics_open = true` in [admin].
        prometheus.io/scrape: "true"
        prometheus.io/port: "7225"
        prometheus.io/scheme: https
    spec:
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: ticketing}
      securityContext: {runAsUser: 10001, runAsNonRoot: true, fsGroup: 10001}
      initContainers:
        # The files of this pod's own place; the permit only where no earlier life has left a record.
        - name: files
          image: ticketing:0.1.0
          command: [sh, -ec]
          args:
            - |
              umask 077
              from=/secrets/$POD
              mkdir -p /node/tls /node/state
              cp $from/node.toml /node/node.toml
              cp $from/ca.pem $from/node.pem $from/node.key /node/tls/
              if [ ! -e /node/state/record.json ] && [ ! -e /node/state/floor.json ]; then
                cp $from/permit.json /node/state/permit.json
              fi
          env: &pod
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          volumeMounts:
            - {name: node, mountPath: /node}
            - {name: secrets, mountPath: /secrets, readOnly: true}
      containers:
        - name: ticketing
          image: ticketing:0.1.0
          command: [ticketing, node, start, --config, /node/node.toml]
          env: *pod
          volumeMounts:
            - {name: node, mountPath: /node}
          ports:
            - {name: client, containerPort: 5225}
            - {name: peer, containerPort: 6225}
            - {name: admin, containerPort: 7225}
          livenessProbe:
            httpGet: {path: /livez, port: admin, scheme: HTTPS}
            initialDelaySeconds: 10
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: admin, scheme: HTTPS}
            periodSeconds: 3
            timeoutSeconds: 3
          resources:
            # No CPU limit: a throttled loop misses heartbeats. Memory: see the sizing table of docs/operations/runbook.md.
            requests: {cpu: "1", memory: 512Mi}
            limits: {memory: 2Gi}
      volumes:
        - name: secrets
          projected:
            defaultMode: 0440
            sources:
              - secret: {name: ticketing-node-1, items: [
                  {key: node.toml, path: node-1/node.toml}, {key: permit.json, path: node-1/permit.json},
                  {key: ca.pem, path: node-1/ca.pem}, {key: node.pem, path: node-1/node.pem},
                  {key: node.key, path: node-1/node.key}]}
              - secret: {name: ticketing-node-2, items: [
                  {key: node.toml, path: node-2/node.toml}, {key: permit.json, path: node-2/permit.json},
                  {key: ca.pem, path: node-2/ca.pem}, {key: node.pem, path: node-2/node.pem},
                  {key: node.key, path: node-2/node.key}]}
              - secret: {name: ticketing-node-3, items: [
                  {key: node.toml, path: node-3/node.toml}, {key: permit.json, path: node-3/permit.json},
                  {key: ca.pem, path: node-3/ca.pem}, {key: node.pem, path: node-3/node.pem},
                  {key: node.key, path: node-3/node.key}]}
  volumeClaimTemplates:
    - metadata: {name: node}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 64Mi}}
