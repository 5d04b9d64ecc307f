# Prometheus with the jobs of docs/monitoring.md, Alertmanager and node-exporter. The namespace `monitoring` is left to further programs.
apiVersion: v1
kind: Namespace
metadata: {name: observability}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: prometheus, namespace: observability}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "observability:prometheus"}
rules:
- {apiGroups: [""], resources: [nodes, services, endpoints, pods], verbs: [list, watch]}
- {apiGroups: [""], resources: [nodes/metrics], verbs: [get]}
- {nonResourceURLs: [/metrics], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: "observability:prometheus"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "observability:prometheus"}
subjects: [{kind: ServiceAccount, name: prometheus, namespace: observability}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: config, namespace: observability}
data:
  alertmanager.yml: |
    route: {receiver: nobody}
    receivers: [{name: nobody}]
  own.yml: |
    groups:
    - name: own
      rules:
      - {alert: Watchdog, expr: vector(1)}
      - {alert: TargetDown, expr: up == 0}
  prometheus.yml: |
    global: {scrape_interval: 10s, evaluation_interval: 5s}
    rule_files: [own.yml, xebec.yml]
    alerting: {alertmanagers: [{static_configs: [{targets: ["alertmanager:9093"]}]}]}
    scrape_configs:
    - job_name: apiserver
      kubernetes_sd_configs: &masters [{role: endpoints, namespaces: {names: [kube-system]}}]
      scheme: https
      tls_config: &master {ca_file: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt, server_name: kubernetes}
      authorization: &token {credentials_file: /var/run/secrets/kubernetes.io/serviceaccount/token}
      relabel_configs:
      - {action: keep, source_labels: &port [__meta_kubernetes_service_name, __meta_kubernetes_endpoint_port_name], regex: xebec-masters;api}
    - {job_name: kube-etcd, params: {component: [store]}, kubernetes_sd_configs: *masters, scheme: https, tls_config: *master,
       authorization: *token, relabel_configs: [{action: keep, source_labels: *port, regex: xebec-masters;api}]}
    - {job_name: kube-scheduler, kubernetes_sd_configs: *masters, scheme: https, tls_config: *master,
       authorization: *token, relabel_configs: [{action: keep, source_labels: *port, regex: xebec-masters;scheduler}]}
    - {job_name: kube-controller-manager, kubernetes_sd_configs: *masters, scheme: https, tls_config: *master,
       authorization: *token, relabel_configs: [{action: keep, source_labels: *port, regex: xebec-masters;controllers}]}
    - job_name: kubelet
      kubernetes_sd_configs: &nodes [{role: node}]
      scheme: https
      tls_config: &node {ca_file: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt}
      authorization: *token
    - {job_name: cadvisor, metrics_path: /metrics/cadvisor, kubernetes_sd_configs: *nodes, scheme: https, tls_config: *node, authorization: *token}
    - {job_name: coredns, params: {component: [coredns]}, kubernetes_sd_configs: *nodes, scheme: https, tls_config: *node, authorization: *token}
    - job_name: node-exporter
      kubernetes_sd_configs: *nodes
      relabel_configs: [{source_labels: [__meta_kubernetes_node_address_InternalIP], target_label: __address__, replacement: "$1:9100"}]
---
apiVersion: v1
kind: Service
metadata: {name: prometheus, namespace: observability}
spec: {selector: {app: prometheus}, ports: [{name: http, port: 9090}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: prometheus, namespace: observability}
spec:
  selector: {matchLabels: {app: prometheus}}
  template:
    metadata: {labels: {app: prometheus}}
    spec:
      serviceAccountName: prometheus
      securityContext: {runAsUser: 999}
      containers:
      - name: prometheus
        image: reference/prometheus:1
        resources: {requests: {cpu: 100m}}
        command: [prometheus, --config.file=/config/prometheus.yml, --storage.tsdb.path=/data, --rules.alert.resend-delay=5s]
        startupProbe: {httpGet: {port: 9090, path: /-/ready}, periodSeconds: 3, timeoutSeconds: 10, failureThreshold: 100}
        readinessProbe: {httpGet: {port: 9090, path: /-/ready}, timeoutSeconds: 10}
        livenessProbe: {httpGet: {port: 9090, path: /-/healthy}, timeoutSeconds: 10}
        volumeMounts: [{name: config, mountPath: /config}, {name: data, mountPath: /data}]
      volumes:
      - {name: config, projected: {sources: [{configMap: {name: config}}, {configMap: {name: xebec-rules}}]}}
      - {name: data, emptyDir: {}}
---
apiVersion: v1
kind: Service
metadata: {name: alertmanager, namespace: observability}
spec: {selector: {app: alertmanager}, ports: [{name: http, port: 9093}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: alertmanager, namespace: observability}
spec:
  selector: {matchLabels: {app: alertmanager}}
  template:
    metadata: {labels: {app: alertmanager}}
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsUser: 999}
      containers:
      - name: alertmanager
        image: reference/alertmanager:1
        resources: {requests: {cpu: 100m}}
        command: [prometheus-alertmanager, --config.file=/config/alertmanager.yml, --storage.path=/tmp, --cluster.listen-address=]
        readinessProbe: {httpGet: {port: 9093, path: /-/ready}, periodSeconds: 3, timeoutSeconds: 10}
        volumeMounts: [{name: config, mountPath: /config}]
      volumes: [{name: config, configMap: {name: config}}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: node-exporter, namespace: observability}
spec:
  selector: {matchLabels: {app: node-exporter}}
  template:
    metadata: {labels: {app: node-exporter}}
    spec:
      hostNetwork: true
      automountServiceAccountToken: false
      securityContext: {runAsUser: 999}
      tolerations: [{key: dedicated, operator: Exists}]
      containers:
      - name: node-exporter
        image: reference/node-exporter:1
        resources: {requests: {cpu: 100m}}
        command: [prometheus-node-exporter, --collector.disable-defaults, --collector.cpu, --collector.meminfo, --collector.netdev]
        readinessProbe: {httpGet: {port: 9100}, periodSeconds: 5, timeoutSeconds: 10}
