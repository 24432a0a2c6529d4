# A Service that reaches only the leader. It has no selector: with leader-patch.yaml, each new leader writes its own address.
apiVersion: v1
kind: Service
metadata:
  name: scheduler
spec:
  ports:
    - name: http
      port: 80
---
# It lists no endpoints, so applying it again keeps the leader's address.
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: scheduler-leader
  labels:
    kubernetes.io/service-name: scheduler
    endpointslice.kubernetes.io/managed-by: leasehold
addressType: IPv4
ports:
  # Your command's port.
  - name: http
    port: 8080
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: scheduler-leader
rules:
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    resourceNames: [scheduler-leader]
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: scheduler-leader
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: scheduler-leader
subjects:
  - kind: ServiceAccount
    name: leasehold
