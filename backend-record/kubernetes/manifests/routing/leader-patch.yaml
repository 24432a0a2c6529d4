# A patch for deployment.yaml: the leader points leader-service.yaml at its pod, and then starts the command.
spec:
  template:
    spec:
      containers:
        - name: scheduler
          command: [leasehold, elect, --ttl, 2m, --metrics-listen, "0.0.0.0:9187", scheduler, --, sh, -ec]
          args:
            - |
              account=/var/run/secrets/kubernetes.io/serviceaccount
              api=https://$KUBERNETES_SERVICE_HOST:$KUBERNETES_SERVICE_PORT/apis/discovery.k8s.io/v1
              # The pipe keeps the token out of the process list.
              sed 's/^/Authorization: Bearer /' $account/token |
                curl -fsS -o /dev/null --max-time 10 --retry 3 --noproxy '*' --cacert $account/ca.crt -H @- \
                  -X PATCH -H 'Content-Type: application/merge-patch+json' \
                  -d '{"endpoints": [{"addresses": ["'"$POD_IP"'"], "conditions": {"ready": true}}]}' \
                  "$api/namespaces/$POD_NAMESPACE/endpointslices/scheduler-leader"
              exec /opt/app/scheduler
          env:
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
