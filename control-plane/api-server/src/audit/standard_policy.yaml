# What is recorded where no --audit-policy-file is given: changes, sessions, and who read Secrets. No bodies: they hold secrets.
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
# Sessions in pods and proxies, with any verb. Their start is recorded too, because one can last for days.
- level: Metadata
  resources:
  - resources: [pods/exec, pods/attach, pods/portforward, "*/proxy"]
# What nodes say about themselves and their pods all the time, and what they read to run them.
- level: None
  userGroups: ["system:nodes"]
  verbs: [update, patch]
  resources:
  - resources: [nodes/status, pods/status]
- level: None
  userGroups: ["system:nodes"]
  verbs: [get, list, watch]
# Heartbeats and what happened.
- level: None
  resources:
  - group: coordination.k8s.io
    resources: [leases]
  - group: ""
    resources: [events]
  - group: events.k8s.io
    resources: [events]
# Questions that change nothing.
- level: None
  resources:
  - group: authentication.k8s.io
    resources: [tokenreviews, selfsubjectreviews]
  - group: authorization.k8s.io
- level: Metadata
  omitStages: [ResponseStarted]
  verbs: [get, list, watch]
  resources:
  - resources: [secrets]
- level: None
  verbs: [get, list, watch, head, options]
- level: Metadata
