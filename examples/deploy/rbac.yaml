# The service account of cronjob.yaml and deployment.yaml. The Role covers every Lease in the
# namespace, and is the output of `lockkit schema k8s`.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: lockkit
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: lockkit
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, create, update, delete, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: lockkit
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: lockkit
subjects:
  - kind: ServiceAccount
    name: lockkit
