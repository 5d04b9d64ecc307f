# The jobs have the names that the usual rules and dashboards select.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {name: xebec-masters, namespace: kube-system}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: xebec-masters}
  endpoints:
  - port: scheduler
    relabelings: [{action: replace, targetLabel: job, replacement: kube-scheduler}]
    scheme: https
    bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
    tlsConfig: {caFile: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt, serverName: kubernetes}
  - port: controllers
    relabelings: [{action: replace, targetLabel: job, replacement: kube-controller-manager}]
    scheme: https
    bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
    tlsConfig: {caFile: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt, serverName: kubernetes}
  - port: api
    params: {component: [store]}
    relabelings: [{action: replace, targetLabel: job, replacement: kube-etcd}]
    scheme: https
    bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
    tlsConfig: {caFile: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt, serverName: kubernetes}
---
# The Prometheus operator keeps the Service of the kubelets.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {name: xebec-nodes, namespace: kube-system}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: kubelet}
  endpoints:
  - port: https-metrics
    params: {component: [kube-proxy]}
    relabelings: [{action: replace, targetLabel: job, replacement: kube-proxy}]
    scheme: https
    bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
    tlsConfig: {caFile: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt}
  - port: https-metrics
    params: {component: [coredns]}
    relabelings: [{action: replace, targetLabel: job, replacement: coredns}]
    scheme: https
    bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
    tlsConfig: {caFile: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt}
