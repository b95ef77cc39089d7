# A cluster of three members, in any namespace. See docs/operations/kubernetes.md.

# For clients: only members that are in contact with a quorum.
apiVersion: v1
kind: Service
metadata:
  name: kvraft
spec:
  selector: {app.kubernetes.io/name: kvraft}
  ports:
    - {name: client, port: 2379}
---
# Gives each member a stable name. Members must find each other before they can be ready.
apiVersion: v1
kind: Service
metadata:
  name: kvraft-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: kvraft}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
    - {name: metrics, port: 2381}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvraft
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: kvraft}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvraft
spec:
  replicas: 3
  serviceName: kvraft-peers
  podManagementPolicy: Parallel # no member is ready by itself
  # A RollingUpdate of parallel pods deletes one even while another is down, and ignores the
  # disruption budget. rollout.sh evicts them instead.
  updateStrategy:
    type: OnDelete
    rollingUpdate: null # removes the defaults of RollingUpdate from an existing StatefulSet
  minReadySeconds: 10 # lets a member settle before rollout.sh stops the next one
  selector:
    matchLabels: {app.kubernetes.io/name: kvraft}
  template:
    metadata:
      labels: {app.kubernetes.io/name: kvraft}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 2379
        runAsGroup: 2379
        fsGroup: 2379
        fsGroupChangePolicy: OnRootMismatch # keeps the data private to its owner
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: kvraft}
      containers:
        - name: kvraft
          image: kvraft.invalid/kvraft # set in kustomization.yaml
          env:
            - name: ETCD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: DOMAIN, value: "kvraft-peers.$(NAMESPACE).svc"}
            - {name: ETCD_DATA_DIR, value: /var/lib/kvraft/data} # the parent belongs to root
            - {name: ETCD_LISTEN_CLIENT_URLS, value: "http://0.0.0.0:2379"}
            - {name: ETCD_LISTEN_PEER_URLS, value: "http://0.0.0.0:2380"}
            - {name: ETCD_LISTEN_METRICS_URLS, value: "http://0.0.0.0:2381"}
            - {name: ETCD_ADVERTISE_CLIENT_URLS, value: "http://$(ETCD_NAME).$(DOMAIN):2379"}
            - {name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: "http://$(ETCD_NAME).$(DOMAIN):2380"}
            # Both lists must name every replica.
            - name: ETCD_INITIAL_CLUSTER
              value: "kvraft-0=http://kvraft-0.$(DOMAIN):2380,\
                kvraft-1=http://kvraft-1.$(DOMAIN):2380,\
                kvraft-2=http://kvraft-2.$(DOMAIN):2380"
            - name: ETCD_JOIN
              value: "http://kvraft-0.$(DOMAIN):2379,\
                http://kvraft-1.$(DOMAIN):2379,\
                http://kvraft-2.$(DOMAIN):2379"
            - {name: ETCD_ENABLE_V3, value: "true"}
            - {name: ETCD_AUTO_COMPACTION_RETENTION, value: 1h}
            # 128 MiB for v2, and again for v3. Allow 100 MB of memory, plus twice their sum.
            - {name: ETCD_QUOTA_BACKEND_BYTES, value: "134217728"}
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 1Gi} # no CPU limit, since throttling causes elections
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # /livez also succeeds while a member waits for the others, but not while it loads its
          # data, which may take a minute on a slow node.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 12
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvraft}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 4Gi}
