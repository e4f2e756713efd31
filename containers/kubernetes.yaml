# A cluster of three primaries with one replica each; see docs/containers.md. Before applying it:
#  - Create the secret `ringfort` with an alphanumeric `password`.
#  - Set `image` below to your build of the Dockerfile.

apiVersion: v1
kind: Service
metadata:
  name: ringfort
spec:
  clusterIP: None
  # Nodes must resolve each other before they are ready, for example after all addresses changed.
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
  # A replica is not ready without its primary, which may have a higher ordinal.
  podManagementPolicy: Parallel
  # With that policy, a rolling update stops a pod although one with a lower ordinal is unready,
  # and it ignores the disruption budget. Update by evicting the pods, as docs/containers.md shows.
  updateStrategy:
    type: OnDelete
    # Removes the defaults of an existing StatefulSet, which are invalid with OnDelete.
    rollingUpdate: null
  selector:
    matchLabels: {app: ringfort}
  template:
    metadata:
      labels: {app: ringfort}
    spec:
      automountServiceAccountToken: false
      # Allow time to fail over and save on shutdown.
      terminationGracePeriodSeconds: 300
      securityContext:
        runAsNonRoot: true
        runAsUser: 6379
        runAsGroup: 6379
        fsGroup: 6379
        # This profile blocks io_uring, so the nodes use epoll. See docs/containers.md to allow it.
        seccompProfile: {type: RuntimeDefault}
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
          # Pass the configuration on standard input to keep the password out of process listings.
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
          # Another pod may be evicted once this pod has loaded its data, has synced if it is a
          # replica, and sees a working cluster or has not joined one. A restarted primary sees a
          # working cluster only after a majority has confirmed that it was not replaced.
          readinessProbe:
            periodSeconds: 2
            timeoutSeconds: 2
            # Lets the other nodes learn about this one. A disruption budget ignores `minReadySeconds`.
            successThreshold: 3
            exec:
              command:
                - sh
                - -c
                - >-
                  redis-cli ping | grep -q PONG &&
                  redis-cli cluster info | grep -Eq '^cluster_(state:ok|slots_assigned:0)' &&
                  ! redis-cli info search | grep -q '^search_restoring_indexes:[1-9]' &&
                  redis-cli info replication | grep -Eq '^(role:master|master_link_status:up)'
          # The CPU limit determines the number of workers. The memory limit leaves room above
          # `maxmemory` for a full sync.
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
# The cluster bus has no password, so allow only the cluster's pods to reach it.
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
