# Three nodes. Create the secret, apply this file, and commit the first layout:
#   kubectl create secret generic sadik --from-literal=secret="$(openssl rand -hex 24)"
#   kubectl apply -f kubernetes.yaml
#   kubectl exec sadik-0 -- sh -c 'sadik join sadik-0 sadik-1 sadik-2 && sadik commit 2 --wait'
# Clients connect to the service `sadik`, port 7379, with the secret as password.
# Redis Cluster clients in the same namespace use port 7382.
apiVersion: v1
kind: Service
metadata:
  name: sadik
  labels: {app: sadik}
spec:
  selector: {app: sadik}
  ports:
    - {name: resp, port: 7379}
    - {name: http, port: 7380}
    - {name: resp-cluster, port: 7382}
---
# This headless service lets the nodes find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: sadik-nodes
  labels: {app: sadik}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: sadik}
  ports:
    - {name: peer, port: 7381}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: sadik
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: sadik}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: sadik
  labels: {app: sadik}
spec:
  serviceName: sadik-nodes
  replicas: 3
  # Pods start together, because the first seed waits for the others. Updates still go one by one.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: sadik}
  template:
    metadata:
      labels: {app: sadik}
    spec:
      # This is longer than the preStop hook may wait.
      terminationGracePeriodSeconds: 660
      securityContext:
        runAsNonRoot: true
        runAsUser: 7379
        runAsGroup: 7379
        fsGroup: 7379
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: sadik}
      containers:
        - name: sadik
          image: sadik
          imagePullPolicy: IfNotPresent
          env:
            - name: SADIK_NODE_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: SADIK_HOST_LABEL
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: SADIK_ADVERTISE
              value: $(SADIK_NODE_ID).sadik-nodes:7381
            # `sadik` connects to 127.0.0.1 inside the pod. With TLS it verifies this name, as the other nodes do.
            - name: SADIK_TLS_NAME
              value: $(SADIK_NODE_ID).sadik-nodes
            - name: SADIK_SEED_NODE
              value: sadik-0.sadik-nodes:7381,sadik-1.sadik-nodes:7381,sadik-2.sadik-nodes:7381
            - name: SADIK_RESP_CLUSTER
              value: 0.0.0.0:7382
            # Read docs/how-large.md before you raise this: data moves, and scripts on unrelated keys need `together`.
            # Request a core for each process below. Nodes reach the processes at the ports from 7600 on.
            - name: SADIK_PROCESSES
              value: "1"
            # This port serves probes even when client certificates are required.
            - name: SADIK_PROBE
              value: 0.0.0.0:7383
          ports:
            - {name: resp, containerPort: 7379}
            - {name: http, containerPort: 7380}
            - {name: resp-cluster, containerPort: 7382}
            - {name: probe, containerPort: 7383}
            - {name: peer, containerPort: 7381}
          # A new node does not listen there before it has found its cluster.
          startupProbe:
            httpGet: {path: /health, port: probe}
            periodSeconds: 2
            failureThreshold: 1800
          livenessProbe:
            httpGet: {path: /health, port: probe}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /ready, port: probe}
            periodSeconds: 2
            timeoutSeconds: 2
          lifecycle:
            preStop:
              exec:
                # Wait up to ten minutes until the other nodes keep all quorums without this one.
                # The wait ends early if it cannot help, or if all running pods are terminating.
                command:
                  - sh
                  - -c
                  - sadik can-stop "$SADIK_NODE_ID" --wait --timeout-ms 600000 --terminating
          resources:
            requests: {cpu: "1", memory: 1Gi}
            # The node rejects writes that add data at 70% of this limit.
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/sadik}
            - {name: secret, mountPath: /etc/sadik, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: sadik, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
