# An operator that creates nothing is ready too. So the client is ready only while Prometheus scrapes the target of a PodMonitor.
apiVersion: v1
kind: Namespace
metadata: {name: monitoring}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: prometheus, namespace: monitoring}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: prometheus, namespace: monitoring}
rules: [{apiGroups: [""], resources: [pods], verbs: [list, watch]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: prometheus, namespace: monitoring}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: prometheus}
subjects: [{kind: ServiceAccount, name: prometheus, namespace: monitoring}]
---
apiVersion: monitoring.coreos.com/v1
kind: Prometheus
metadata: {name: small, namespace: monitoring}
spec:
  image: quay.io/prometheus/prometheus:v3.13.1
  version: v3.13.1
  serviceAccountName: prometheus
  podMonitorSelector: {}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {name: prometheus, namespace: monitoring}
spec:
  selector: {matchLabels: {prometheus: small}}
  podMetricsEndpoints: [{port: web}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: client, namespace: monitoring}
spec:
  selector: {matchLabels: {app: client}}
  template:
    metadata: {labels: {app: client}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: client
        image: reference/socat:1
        command: [sleep, infinity]
        readinessProbe:
          exec: {command: [sh, -c, "wget -qO- 'http://prometheus-operated:9090/api/v1/query?query=up==1' | grep monitoring/prometheus"]}
          timeoutSeconds: 10
