# Values for the Helm chart kube-prometheus-stack. Its rules and dashboards for these components stay; their Services would
# select pods that Xebec does not have, so service-monitors.yaml replaces them.
kubeScheduler:
  service: {enabled: false}
  serviceMonitor: {enabled: false}
kubeControllerManager:
  service: {enabled: false}
  serviceMonitor: {enabled: false}
kubeEtcd:
  service: {enabled: false}
  serviceMonitor: {enabled: false}
kubeProxy:
  service: {enabled: false}
  serviceMonitor: {enabled: false}
coreDns:
  service: {enabled: false}
  serviceMonitor: {enabled: false}
defaultRules:
  rules:
    # rules.yaml has the alerts of the store.
    etcd: false
prometheus:
  prometheusSpec:
    # Also use ServiceMonitors and rules that are not part of the release.
    serviceMonitorSelectorNilUsesHelmValues: false
    ruleSelectorNilUsesHelmValues: false
