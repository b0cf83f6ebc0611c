# A three-node cluster. The nodes use stable DNS names, so pod IP addresses can change.
#
# Fill in your image and a secret before "kubectl apply". Then check with: kubectl exec cfgserver-0 -- cfgserver status
apiVersion: v1
kind: Secret
metadata:
  name: cfgserver
stringData:
  # Generate with "head -c 32 /dev/urandom | base64". Nodes refuse to start with an empty secret.
  cluster.secret: ""
---
# Per-node configuration: each pod reads the file named after it. All nodes have the same peers.
apiVersion: v1
kind: ConfigMap
metadata:
  name: cfgserver
data:
  cfgserver-0.toml: |
    node-id = 1
    peers = "1=cfgserver-0.cfgserver-nodes:26379,2=cfgserver-1.cfgserver-nodes:26379,3=cfgserver-2.cfgserver-nodes:26379"
  cfgserver-1.toml: |
    node-id = 2
    peers = "1=cfgserver-0.cfgserver-nodes:26379,2=cfgserver-1.cfgserver-nodes:26379,3=cfgserver-2.cfgserver-nodes:26379"
  cfgserver-2.toml: |
    node-id = 3
    peers = "1=cfgserver-0.cfgserver-nodes:26379,2=cfgserver-1.cfgserver-nodes:26379,3=cfgserver-2.cfgserver-nodes:26379"
---
# Gives each node a DNS name, such as cfgserver-0.cfgserver-nodes. Nodes must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: cfgserver-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: cfgserver
  ports:
    - name: sentinel
      port: 26379
---
# For clients: routes to any node that answers lookups.
apiVersion: v1
kind: Service
metadata:
  name: cfgserver
spec:
  selector:
    app: cfgserver
  ports:
    - name: sentinel
      port: 26379
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: cfgserver
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: cfgserver
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: cfgserver
spec:
  serviceName: cfgserver-nodes
  replicas: 3
  # The cluster bootstraps only when all its nodes are running. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels:
      app: cfgserver
  template:
    metadata:
      labels:
        app: cfgserver
    spec:
      # Service link variables (CFGSERVER_*) would be mistaken for cfgserver options.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 10
      securityContext:
        runAsNonRoot: true
        runAsUser: 26379
        runAsGroup: 26379
        fsGroup: 26379
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app: cfgserver
      containers:
        - name: cfgserver
          image: cfgserver
          args: [serve, --config, /etc/cfgserver/nodes/$(POD_NAME).toml]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: CFGSERVER_CLUSTER_SECRET_FILE
              value: /etc/cfgserver/secret/cluster.secret
            - name: CFGSERVER_HTTP_LISTEN
              value: "[::]:9121"
            # A subdirectory, because the volume's top-level directory is owned by root.
            - name: CFGSERVER_DATA_DIR
              value: /var/lib/cfgserver/node
            - name: CFGSERVER_LOST_WRITES_DIR
              value: /var/lib/cfgserver/lost-writes
          ports:
            - name: sentinel
              containerPort: 26379
            - name: http
              containerPort: 9121
          readinessProbe:
            httpGet:
              path: /ready
              port: http
            periodSeconds: 2
          livenessProbe:
            httpGet:
              path: /live
              port: http
            initialDelaySeconds: 10
            failureThreshold: 6
          resources:
            requests:
              cpu: 250m
              memory: 256Mi
            limits:
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/cfgserver
            - name: nodes
              mountPath: /etc/cfgserver/nodes
              readOnly: true
            - name: secret
              mountPath: /etc/cfgserver/secret
              readOnly: true
      volumes:
        - name: nodes
          configMap:
            name: cfgserver
        - name: secret
          secret:
            secretName: cfgserver
            # Readable only by the node's group.
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 5Gi
