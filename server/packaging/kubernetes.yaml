# Three Trefoil nodes, one per availability zone. Needs Kubernetes 1.31 or later. See docs/kubernetes.md.
# Replace `trefoil:0.2.0` everywhere with the name under which you pushed the image.
apiVersion: v1
kind: Service
metadata:
  name: trefoil
spec:
  clusterIP: None
  # Nodes must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: trefoil
  ports:
    - { name: cql, port: 9042 }
    - { name: client, port: 9440 }
    - { name: peer, port: 9441 }
    - { name: https, port: 9442 }
---
# For clients: this name resolves to the ready pods only. It has no virtual IP address, because drivers identify nodes
# by address and connect to each of them.
apiVersion: v1
kind: Service
metadata:
  name: trefoil-client
spec:
  clusterIP: None
  selector:
    app.kubernetes.io/name: trefoil
  ports:
    - { name: cql, port: 9042 }
    - { name: client, port: 9440 }
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: trefoil
data:
  # Each pod is in a zone of its own, so its name serves as the zone's name.
  node.toml: |
    [cluster]
    name = "prod"
    initial_members = [
      { address = "trefoil-1.trefoil:9441", region = "main", zone = "trefoil-1" },
      { address = "trefoil-2.trefoil:9441", region = "main", zone = "trefoil-2" },
      { address = "trefoil-3.trefoil:9441", region = "main", zone = "trefoil-3" },
    ]

    [node]
    data_dir = "/var/lib/trefoil/data"
    region = "main"
    cql_listen = "0.0.0.0:9042"
    client_listen = "0.0.0.0:9440"
    peer_listen = "0.0.0.0:9441"
    http_listen = "0.0.0.0:9442"

    [tls]
    ca_file = "/etc/trefoil/tls/ca.crt"

    [auth]
    superusers = ["admin"]
    cql_requires_password = true

    [log]
    format = "json"
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: trefoil
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: trefoil
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: trefoil
spec:
  serviceName: trefoil
  replicas: 3
  # A pod's ordinal is its node ID, until it loses its volume and joins as a new node.
  ordinals:
    start: 1
  # No pod is ready by itself, so all must start together.
  podManagementPolicy: Parallel
  # With Parallel, a RollingUpdate stops one pod even while another is down, which breaks QUORUM. Roll out changes by
  # evicting the pods instead: evictions obey the disruption budget.
  updateStrategy:
    type: OnDelete
    # Removes the default from a StatefulSet that was created with RollingUpdate.
    rollingUpdate: null
  selector:
    matchLabels:
      app.kubernetes.io/name: trefoil
  template:
    metadata:
      labels:
        app.kubernetes.io/name: trefoil
    spec:
      # Includes the 30 seconds of preStop.
      terminationGracePeriodSeconds: 150
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 9440
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: topology.kubernetes.io/zone
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: trefoil
      containers:
        - name: trefoil
          image: trefoil:0.2.0
          # A pod that has lost its volume joins as a new node once the secret trefoil-join has a token under its name.
          # From then on it uses the certificate that the cluster has issued to it, which is on its volume.
          command:
            - sh
            - -c
            - |
              if [ -e "/etc/trefoil/join/$POD" ] || [ -e /var/lib/trefoil/data/joined.toml ]; then
                unset TREFOIL_TLS_CERT_FILE TREFOIL_TLS_KEY_FILE
                set -- "$@" --join trefoil-client:9440 --token-file "/etc/trefoil/join/$POD"
              fi
              exec trefoild "$@"
            - trefoild
          args: [serve, --config, /etc/trefoil/config/node.toml]
          # The bucket, and credentials that cannot delete from it. Without the ConfigMap, there are no backups.
          envFrom:
            - { prefix: TREFOILD_BACKUP_, configMapRef: { name: trefoil-bucket, optional: true } }
            - { secretRef: { name: trefoil-backup, optional: true } }
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: TREFOIL_NODE_ZONE, value: "$(POD)" }
            - { name: TREFOIL_NODE_PEER_ADDRESS, value: "$(POD).trefoil:9441" }
            - { name: TREFOIL_NODE_CLIENT_ADDRESS, value: "$(POD).trefoil.$(NAMESPACE).svc:9440" }
            - { name: TREFOIL_NODE_CQL_ADDRESS, value: "$(POD).trefoil.$(NAMESPACE).svc:9042" }
            - { name: TREFOIL_TLS_CERT_FILE, value: "/etc/trefoil/tls/$(POD).crt" }
            - { name: TREFOIL_TLS_KEY_FILE, value: "/etc/trefoil/tls/$(POD).key" }
          ports:
            - { name: cql, containerPort: 9042 }
            - { name: client, containerPort: 9440 }
            - { name: peer, containerPort: 9441 }
            - { name: https, containerPort: 9442 }
          # A pod is ready once it has caught up and its peers use it, which paces evictions. A restart does not
          # speed that up, so the startup probe allows a year, and liveness checks only that the port accepts
          # connections. After that, the pod is ready while it reaches a quorum and is not on probation.
          startupProbe:
            httpGet: { path: "/healthz?caught-up", port: https, scheme: HTTPS }
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 6307200
          readinessProbe:
            httpGet: { path: "/healthz?quorum", port: https, scheme: HTTPS }
            failureThreshold: 1
            # Gives drivers time to reconnect before the next eviction. The budget ignores minReadySeconds.
            successThreshold: 3
            periodSeconds: 5
            timeoutSeconds: 3
          livenessProbe:
            tcpSocket: { port: https }
            initialDelaySeconds: 10
            failureThreshold: 6
          # An evicted pod leaves trefoil-client at once, but keeps serving while DNS caches may hold its address. This
          # also paces a rollout, so that clients learn a new address before the last old one stops working.
          lifecycle:
            preStop:
              sleep: { seconds: 30 }
          resources:
            requests: { cpu: "2", memory: 4Gi }
            limits: { memory: 4Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: data, mountPath: /var/lib/trefoil }
            - { name: config, mountPath: /etc/trefoil/config, readOnly: true }
            - { name: tls, mountPath: /etc/trefoil/tls, readOnly: true }
            - { name: join, mountPath: /etc/trefoil/join, readOnly: true }
      volumes:
        - name: config
          configMap: { name: trefoil }
        - name: tls
          secret: { secretName: trefoil-tls, defaultMode: 288 } # 0440
        - name: join
          secret: { secretName: trefoil-join, defaultMode: 288, optional: true }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 100Gi }
---
# The command line as `admin`, for `kubectl exec`. It runs here because only pods can resolve the nodes' addresses.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: trefoil-admin
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: trefoil-admin
  template:
    metadata:
      labels:
        app.kubernetes.io/name: trefoil-admin
    spec:
      terminationGracePeriodSeconds: 1
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 9440
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: admin
          image: trefoil:0.2.0
          command: [sleep, infinity]
          env:
            # Not trefoil-client: an operator must also reach a cluster in which no pod is ready.
            - { name: TREFOIL_ENDPOINT, value: "trefoil-1.trefoil:9440,trefoil-2.trefoil:9440,trefoil-3.trefoil:9440" }
            - { name: TREFOIL_TLS_DIR, value: /etc/trefoil/admin }
          resources:
            requests: { cpu: 10m, memory: 64Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: admin, mountPath: /etc/trefoil/admin, readOnly: true }
      volumes:
        - name: admin
          secret: { secretName: trefoil-admin, defaultMode: 288 }
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: trefoil-prune
spec:
  schedule: "17 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A job that cannot start must not block the next day's, which also finishes an interrupted prune.
      activeDeadlineSeconds: 82800
      backoffLimit: 2
      template:
        metadata:
          labels:
            app.kubernetes.io/name: trefoil-prune
        spec:
          restartPolicy: Never
          enableServiceLinks: false
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            seccompProfile:
              type: RuntimeDefault
          containers:
            - name: prune
              image: trefoil:0.2.0
              command: [trefoil, backup, prune, --run]
              # The job reads the cluster's retention from the bucket.
              args: []
              # The secret holds the cluster's ID and credentials that can delete. The nodes must never have those.
              envFrom:
                - { prefix: TREFOIL_BACKUP_, configMapRef: { name: trefoil-bucket } }
                - { secretRef: { name: trefoil-prune } }
              resources:
                requests: { cpu: 100m, memory: 256Mi }
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: [ALL]
