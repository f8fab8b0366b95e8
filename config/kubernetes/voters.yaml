# Three voters in one namespace, with the permissions that a pool of that namespace needs.
# docs/how-to/kubernetes.md makes the image and the two Secrets. Set the image below, then: kubectl apply -f voters.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: ringraft
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: ringraft
rules:
  # Each machine is a Pod.
  - {apiGroups: [""], resources: [pods], verbs: [create, list, delete]}
  # Its start command is in a Secret, which goes with the Pod.
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  # This object's id tells the namespace from any other.
  - {apiGroups: [""], resources: [serviceaccounts], resourceNames: [default], verbs: [get]}
  # With Kueue, only a Pod's Workload says why the Pod waits. Without Kueue, you cannot grant this.
  # - {apiGroups: [kueue.x-k8s.io], resources: [workloads], verbs: [list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: ringraft
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ringraft}
subjects:
  - {kind: ServiceAccount, name: ringraft}
---
apiVersion: v1
kind: Service
metadata:
  name: ringraft
spec:
  clusterIP: None
  # A voter is ready once it has a leader, so the voters must find each other before that.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: ringraft}
  ports:
    - {name: https, port: 8770}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ringraft
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: ringraft}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ringraft
spec:
  serviceName: ringraft
  replicas: 3
  # No voter is ready alone.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: ringraft}
  template:
    metadata:
      labels: {app.kubernetes.io/name: ringraft}
    spec:
      serviceAccountName: ringraft
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        # On OpenShift, remove the next three lines. It assigns these ids itself.
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: ringraft}
      containers:
        - name: voter
          image: registry.example/ringraft
          args:
            - node
            - --voter
            - --node-id=$(POD_NAME)
            - --bind=0.0.0.0:8770
            - --peers=ringraft-0=ringraft-0.ringraft:8770,ringraft-1=ringraft-1.ringraft:8770,ringraft-2=ringraft-2.ringraft:8770
            - --data-dir=/var/lib/ringraft/data
            - --tls=/run/ringraft/tls
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: RINGRAFT_AUTH__SECRET
              valueFrom:
                secretKeyRef: {name: ringraft, key: secret}
            # kubectl keeps its cache there.
            - {name: HOME, value: /tmp}
          ports:
            - {name: https, containerPort: 8770}
          resources:
            limits: {cpu: "2", memory: 4Gi}
          # A voter reads its log before it answers.
          startupProbe:
            httpGet: {path: /livez, port: https, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 900
          livenessProbe:
            httpGet: {path: /livez, port: https, scheme: HTTPS}
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: https, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 5
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/ringraft}
            - {name: tls, mountPath: /run/ringraft/tls, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: tls
          secret: {secretName: ringraft-tls, defaultMode: 288}  # 0440
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
