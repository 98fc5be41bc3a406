# Three Trefoil nodes, one per availability zone. Needs Kubernetes 1.31 or later. See docs/install.md.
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
  # A pod's ordinal is its node ID.
  ordinals:
    start: 1
  # No pod is ready by itself, so all must start together.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: trefoil
  template:
    metadata:
      labels:
        app.kubernetes.io/name: trefoil
    spec:
      terminationGracePeriodSeconds: 120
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
          # Replace this with the name under which you pushed the image.
          image: trefoil:0.1.1
          args: [serve, --config, /etc/trefoil/config/node.toml]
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
          # A pod is ready once it has caught up and its peers use it, which paces rolling updates. A restart does not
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
            periodSeconds: 5
            timeoutSeconds: 3
          livenessProbe:
            tcpSocket: { port: https }
            initialDelaySeconds: 10
            failureThreshold: 6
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
      volumes:
        - name: config
          configMap: { name: trefoil }
        - name: tls
          secret: { secretName: trefoil-tls, defaultMode: 288 } # 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 100Gi }
