# Three replicas, of which the leader runs the command. Only the leader is ready, so the Service reaches no other. Apply role.yaml first.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: scheduler
spec:
  replicas: 3
  strategy:
    rollingUpdate:
      # A new pod cannot become ready while an old one leads, so the rollout must not wait for that.
      maxUnavailable: 100%
  # This value disables the deadline, which standbys would always miss.
  progressDeadlineSeconds: 2147483647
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
            # Your command's port.
            - name: http
              containerPort: 8080
            - name: metrics
              containerPort: 9187
          livenessProbe:
            httpGet:
              path: /healthz
              port: metrics
            timeoutSeconds: 5
          readinessProbe:
            httpGet:
              path: /leader
              port: metrics
            periodSeconds: 2
            failureThreshold: 1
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
apiVersion: v1
kind: Service
metadata:
  name: scheduler
spec:
  selector:
    app: scheduler
  ports:
    - name: http
      port: 80
      targetPort: http
