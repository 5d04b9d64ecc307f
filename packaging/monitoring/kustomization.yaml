# kubectl apply -k /usr/share/xebec/monitoring, after kube-prometheus or kube-prometheus-stack. See docs/monitoring.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: kube-system
resources: [service.yaml, service-monitors.yaml, rules.yaml]
configMapGenerator:
- name: xebec-dashboard
  files: [xebec.json=dashboard.json]
  options:
    disableNameSuffixHash: true
    labels: {grafana_dashboard: "1"}
