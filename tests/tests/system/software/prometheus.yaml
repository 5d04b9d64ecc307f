# Prometheus as its own documentation configures it for Kubernetes. The program is on the node.
apiVersion: v1
kind: ServiceAccount
metadata: {name: prometheus}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: prometheus}
rules:
- {apiGroups: [""], resources: [nodes, nodes/metrics, services, endpoints, pods], verbs: [get, list, watch]}
- {nonResourceURLs: [/metrics, /metrics/cadvisor], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: prometheus}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: prometheus}
subjects: [{kind: ServiceAccount, name: prometheus, namespace: default}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: prometheus}
data:
  prometheus.yml: |
    # The interval is also the timeout of a scrape.
    global: {scrape_interval: 5s}
    scrape_configs:
    - job_name: apiserver
      kubernetes_sd_configs: [{role: endpoints}]
      scheme: https
      tls_config: &ca {ca_file: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt}
      authorization: &token {credentials_file: /var/run/secrets/kubernetes.io/serviceaccount/token}
      relabel_configs:
      - source_labels: [__meta_kubernetes_namespace, __meta_kubernetes_service_name, __meta_kubernetes_endpoint_port_name]
        action: keep
        regex: default;kubernetes;https
    - job_name: nodes
      kubernetes_sd_configs: [{role: node}]
      scheme: https
      tls_config: *ca
      authorization: *token
      relabel_configs: [{action: labelmap, regex: __meta_kubernetes_node_label_(.+)}]
    - job_name: cadvisor
      kubernetes_sd_configs: [{role: node}]
      scheme: https
      metrics_path: /metrics/cadvisor
      tls_config: *ca
      authorization: *token
    - job_name: pods
      kubernetes_sd_configs: [{role: pod}]
      relabel_configs:
      - {source_labels: [__meta_kubernetes_pod_annotation_prometheus_io_scrape], action: keep, regex: "true"}
      - {source_labels: [__meta_kubernetes_pod_name], target_label: pod}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: prometheus}
spec:
  selector: {matchLabels: {app: prometheus}}
  template:
    metadata:
      labels: {app: prometheus}
      annotations: {prometheus.io/scrape: "true"}
    spec:
      serviceAccountName: prometheus
      terminationGracePeriodSeconds: 5
      containers:
      - name: prometheus
        image: xebec-example:1
        command: [/prometheus, --config.file=/config/prometheus.yml, --storage.tsdb.path=/data]
        ports: [{containerPort: 9090}]
        readinessProbe: {httpGet: {port: 9090, path: /-/ready}, periodSeconds: 2, timeoutSeconds: 10}
        volumeMounts:
        - {name: prometheus, mountPath: /prometheus, readOnly: true}
        - {name: lib, mountPath: /lib, readOnly: true}
        - {name: lib64, mountPath: /lib64, readOnly: true}
        - {name: config, mountPath: /config}
        - {name: data, mountPath: /data}
      volumes:
      - {name: prometheus, hostPath: {path: $PROMETHEUS}}
      - {name: lib, hostPath: {path: /lib}}
      - {name: lib64, hostPath: {path: /lib64}}
      - {name: config, configMap: {name: prometheus}}
      - {name: data, emptyDir: {}}
