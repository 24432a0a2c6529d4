# Optional: gives renewals the priority of Kubernetes' own leader elections. Replace jobs with your namespace in all three places.
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata:
  name: leasehold-jobs
spec:
  priorityLevelConfiguration:
    name: leader-election
  # Ahead of the built-in schema for all service accounts, which has 9000.
  matchingPrecedence: 1000
  distinguisherMethod:
    type: ByUser
  rules:
    - subjects:
        - kind: ServiceAccount
          serviceAccount:
            name: leasehold
            namespace: jobs
      resourceRules:
        - apiGroups: [coordination.k8s.io]
          resources: [leases]
          verbs: [get, create, update]
          namespaces: [jobs]
