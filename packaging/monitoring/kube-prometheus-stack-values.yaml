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
prometheus-node-exporter:
  # The kernel names the volumes of pods by their real paths, not by the link /var/lib/kubelet. The list replaces the chart's.
  extraArgs:
    - '--collector.filesystem.mount-points-exclude=^/(dev|proc|sys|run/containerd/.+|var/lib/docker/.+|var/lib/kubelet/.+|.+/agent/(kubelet|containerd)/.+)($|/)'
    - '--collector.filesystem.fs-types-exclude=^(autofs|binfmt_misc|bpf|cgroup2?|configfs|debugfs|devpts|devtmpfs|erofs|fusectl|hugetlbfs|iso9660|mqueue|nsfs|overlay|proc|procfs|pstore|rpc_pipefs|securityfs|selinuxfs|squashfs|sysfs|tracefs)$'
prometheus:
  prometheusSpec:
    # Also use ServiceMonitors and rules that are not part of the release.
    serviceMonitorSelectorNilUsesHelmValues: false
    ruleSelectorNilUsesHelmValues: false
