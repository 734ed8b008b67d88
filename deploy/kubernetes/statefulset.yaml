# Three nodes, each a broker and a controller with its own volume.
#
# WARNING: there is no TLS or authentication. Every pod that can reach the Services can read, write and delete all records.
# The Helm chart is secured by default.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tidemark
  labels: {app.kubernetes.io/name: tidemark}
spec:
  serviceName: tidemark-nodes
  # To add brokers, raise this number and leave `TIDEMARK_CONTROLLERS` unchanged. To decommission one, run `tidemark broker drain`
  # for the last broker, lower this number, and run `tidemark broker remove`.
  replicas: 3
  # All pods start at once: a new cluster bootstraps only when every controller is reachable.
  podManagementPolicy: Parallel
  # In a rolling upgrade, the next node stops only when the previous one is ready, which means that its replicas are back in the ISR.
  updateStrategy: {type: RollingUpdate}
  # Outlasts the 30 seconds for which librdkafka waits if it connected just as the previous pod disappeared.
  minReadySeconds: 30
  selector:
    matchLabels: {app.kubernetes.io/name: tidemark}
  template:
    metadata:
      labels: {app.kubernetes.io/name: tidemark}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9644"
        prometheus.io/path: /metrics
    spec:
      # Longer than `shutdown_timeout`, so that a graceful shutdown can transfer leadership and close the logs.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # Spread the pods evenly over machines and zones. With fewer machines than pods, some pods share one and fail together.
      # In production, raise `minDomains` to 3: a pod then waits for a machine of its own.
      topologySpreadConstraints:
        - maxSkew: 1
          minDomains: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app.kubernetes.io/name: tidemark}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: tidemark}
      containers:
        - name: tidemark
          image: tidemark:0.6.0
          # Node IDs begin with 1, pods with 0. The first three pods have their own Services; further ones use the headless Service.
          # Standard output has only a banner for interactive use.
          command: ["/bin/sh", "-c"]
          args:
            - |
              export TIDEMARK_NODE_ID=$(( ${POD_NAME##*-} + 1 ))
              host=$POD_NAME
              [ "$TIDEMARK_NODE_ID" -le 3 ] || host=$POD_NAME.tidemark-nodes
              export TIDEMARK_ADVERTISED_ADDRESS="$host.$NAMESPACE.svc:9092"
              exec tidemarkd > /dev/null
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: TIDEMARK_CONTROLLERS
              value: >-
                1@tidemark-0.$(NAMESPACE).svc:9092,2@tidemark-1.$(NAMESPACE).svc:9092,3@tidemark-2.$(NAMESPACE).svc:9092
            - name: TIDEMARK_LISTEN
              value: 0.0.0.0:9092
            - name: TIDEMARK_HTTP_LISTEN
              value: 0.0.0.0:9644
            - name: TIDEMARK_DATA_DIR
              value: /var/lib/tidemark/data
            - name: TIDEMARK_LOG_FORMAT
              value: json
          ports:
            - {name: data, containerPort: 9092}
            - {name: http, containerPort: 9644}
          # After a crash the broker may need time for log recovery.
          startupProbe:
            httpGet: {path: /health/live, port: http}
            periodSeconds: 5
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /health/live, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Until this node has caught up, neither an update nor an eviction stops another one.
          readinessProbe:
            httpGet: {path: /health/caught-up, port: http}
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 2
          resources:
            # Small enough for all three pods to fit on a laptop. Raise them in production.
            requests: {cpu: 200m, memory: 512Mi}
            # Mapped log data counts against the limit, but the kernel frees it when memory is short.
            limits: {memory: 4Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/tidemark}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {app.kubernetes.io/name: tidemark}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
