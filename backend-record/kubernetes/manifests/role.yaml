# What a leasehold client needs. Apply it in the namespace of the Leases: kubectl apply --namespace NAMESPACE -f role.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: leasehold
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: leasehold
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    # Add list for `leasehold list`, `top`, `watch`, `supervise` and `migrate`, and delete for `gc`.
    verbs: [get, create, update, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: leasehold
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: leasehold
subjects:
  - kind: ServiceAccount
    name: leasehold
