# The client is ready while it can commit a transaction, with the Service and the password that CloudNativePG has created.
apiVersion: v1
kind: Namespace
metadata: {name: orders}
---
apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata: {name: orders, namespace: orders}
spec:
  instances: 1
  imageName: ghcr.io/cloudnative-pg/postgresql:15.18-minimal-trixie
  storage: {size: 1Gi}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: client, namespace: orders}
spec:
  selector: {matchLabels: {app: client}}
  template:
    metadata: {labels: {app: client}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: client
        image: ghcr.io/cloudnative-pg/postgresql:15.18-minimal-trixie
        command: [sleep, infinity]
        env: [{name: URI, valueFrom: {secretKeyRef: {name: orders-app, key: uri}}}]
        readinessProbe:
          exec: {command: [sh, -c, 'psql "$URI" --command "select pg_current_xact_id()"']}
          timeoutSeconds: 10
