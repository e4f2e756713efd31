# Six nodes for a cluster of three primaries with a replica each. docs/containers.md has the steps; before this is applied,
#  - seccomp.json is on every machine as /var/lib/kubelet/seccomp/ringfort.json: the runtimes' own profiles forbid io_uring,
#  - the secret `ringfort` has a `password` of letters and digits,
#  - `image` below names your build of the Dockerfile.

apiVersion: v1
kind: Service
metadata:
  name: ringfort
spec:
  clusterIP: None
  # Nodes find each other by name before they are ready, also when all have new addresses.
  publishNotReadyAddresses: true
  selector: {app: ringfort}
  ports:
    - {name: clients, port: 6379}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ringfort
spec:
  serviceName: ringfort
  replicas: 6
  # A replica is not ready without its primary, which may come later in the order.
  podManagementPolicy: Parallel
  # A primary that returns is ready before it has heard that it was replaced.
  minReadySeconds: 15
  selector:
    matchLabels: {app: ringfort}
  template:
    metadata:
      labels: {app: ringfort}
    spec:
      automountServiceAccountToken: false
      # A node hands over and saves before it ends.
      terminationGracePeriodSeconds: 300
      securityContext:
        runAsNonRoot: true
        runAsUser: 6379
        runAsGroup: 6379
        fsGroup: 6379
        seccompProfile: {type: Localhost, localhostProfile: ringfort.json}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: ringfort}
      containers:
        - name: ringfort
          image: ringfort
          imagePullPolicy: IfNotPresent
          # By standard input, so that the password is in no list of processes.
          command:
            - sh
            - -c
            - |
              exec ringfort - <<END
              cluster-enabled yes
              cluster-node-timeout 5000
              cluster-announce-hostname $POD.ringfort.$NAMESPACE.svc
              cluster-preferred-endpoint-type hostname
              shutdown-on-sigterm failover
              appendonly yes
              maxmemory 1gb
              requirepass $REDISCLI_AUTH
              masterauth $REDISCLI_AUTH
              http-enabled yes
              END
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: REDISCLI_AUTH
              valueFrom: {secretKeyRef: {name: ringfort, key: password}}
          ports:
            - {name: clients, containerPort: 6379}
            - {name: bus, containerPort: 16379}
          # An update goes on to the next pod when this one has loaded its files and, as a replica, has its primary's data.
          readinessProbe:
            periodSeconds: 2
            timeoutSeconds: 2
            exec:
              command:
                - sh
                - -c
                - redis-cli ping | grep -q PONG && redis-cli info replication | grep -Eq '^(role:master|master_link_status:up)'
          # The limit of CPUs decides how many cores hold data. That of memory leaves room beside `maxmemory` for a full sync.
          resources:
            requests: {cpu: "1", memory: 2Gi}
            limits: {cpu: "2", memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 8Gi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ringfort
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: ringfort}
---
# The bus has no password.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: ringfort
spec:
  podSelector:
    matchLabels: {app: ringfort}
  ingress:
    - ports: [{port: 6379}]
    - ports: [{port: 16379}]
      from:
        - podSelector:
            matchLabels: {app: ringfort}
