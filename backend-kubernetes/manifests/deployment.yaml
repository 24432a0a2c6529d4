# Three replicas, of which the leader runs the command. Apply role.yaml first.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: scheduler
spec:
  replicas: 3
  selector:
    matchLabels:
      app: scheduler
  template:
    metadata:
      labels:
        app: scheduler
    spec:
      serviceAccountName: leasehold
      containers:
        - name: scheduler
          # Your image, with leasehold in it.
          image: registry.example.com/app:1.0
          command: [leasehold, elect, scheduler, --, /opt/app/scheduler]
          env:
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: LEASEHOLD_STORE
              value: k8s://$(POD_NAMESPACE)
