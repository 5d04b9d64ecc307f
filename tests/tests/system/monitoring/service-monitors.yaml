# What a monitoring stack brings itself.
spec:
  jobLabel: component
  selector: {matchLabels: {component: apiserver}}
  endpoints:
  - {port: https, scheme: https}
  - {port: https, scheme: https, path: /metrics/slis}
---
spec:
  jobLabel: app.kubernetes.io/name
  selector: {matchLabels: {app.kubernetes.io/name: kubelet}}
  endpoints:
  - {port: https-metrics, scheme: https}
  - {port: https-metrics, scheme: https, path: /metrics/slis}
---
spec:
  jobLabel: app.kubernetes.io/name
  selector: {matchLabels: {app.kubernetes.io/name: xebec-masters}}
  endpoints:
  - {port: scheduler, scheme: https, path: /metrics/resources}
