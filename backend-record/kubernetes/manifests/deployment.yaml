# Three replicas, of which the leader runs the command. Apply role.yaml first.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: scheduler
spec:
  replicas: 3
  # /healthz answers before the store does. A pod that the store refuses exits within this time, which halts the rollout.
  minReadySeconds: 10
  selector:
    matchLabels:
      app: scheduler
  template:
    metadata:
      labels:
        app: scheduler
    spec:
      serviceAccountName: leasehold
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: scheduler
      containers:
        - name: scheduler
          # Your image, with leasehold in it.
          image: registry.example.com/app:1.0
          # The TTL is three times the longest outage of the API server that the leader survives.
          command: [leasehold, elect, --ttl, 2m, --metrics-listen, "0.0.0.0:9187", scheduler, --, /opt/app/scheduler]
          env:
            # The pod's own namespace.
            - name: LEASEHOLD_STORE
              value: "k8s://"
          ports:
            - name: metrics
              containerPort: 9187
          livenessProbe:
            httpGet:
              path: /healthz
              port: metrics
            timeoutSeconds: 5
          # Standbys are ready too. With /leader here, rollouts and node drains would never finish.
          readinessProbe:
            httpGet:
              path: /healthz
              port: metrics
            timeoutSeconds: 5
          # Add what your command needs.
          resources:
            requests:
              cpu: 50m
              memory: 64Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
---
# A drain evicts one pod at a time, so a standby is always there to take over.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: scheduler
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app: scheduler
