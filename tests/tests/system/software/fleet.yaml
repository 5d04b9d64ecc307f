# The operator's program is on the node, and so do the libraries that it needs.
apiVersion: v1
kind: ServiceAccount
metadata: {name: fleet-operator}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: fleet-operator}
rules:
- {apiGroups: [apiextensions.k8s.io], resources: [customresourcedefinitions], verbs: [get, list, watch, create, patch]}
- apiGroups: [admissionregistration.k8s.io]
  resources: [mutatingwebhookconfigurations, validatingwebhookconfigurations]
  verbs: [create, patch]
- {apiGroups: [navy.example], resources: [fleets, fleets/status], verbs: [get, list, watch, patch]}
- {apiGroups: [""], resources: [configmaps], verbs: [list, watch, create, patch]}
- {apiGroups: [events.k8s.io], resources: [events], verbs: [create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: fleet-operator}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: fleet-operator}
subjects: [{kind: ServiceAccount, name: fleet-operator, namespace: default}]
---
apiVersion: v1
kind: Service
metadata: {name: fleet-operator}
spec:
  selector: {app: fleet-operator}
  ports: [{port: 443, targetPort: 8443}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: fleet-operator}
spec:
  selector: {matchLabels: {app: fleet-operator}}
  template:
    metadata: {labels: {app: fleet-operator}}
    spec:
      serviceAccountName: fleet-operator
      terminationGracePeriodSeconds: 5
      containers:
      - name: operator
        image: xebec-example:1
        command: [/fleet-operator]
        env: [{name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}]
        readinessProbe: {httpGet: {scheme: HTTPS, port: 8443, path: /healthz}, periodSeconds: 2, timeoutSeconds: 10}
        volumeMounts:
        - {name: operator, mountPath: /fleet-operator, readOnly: true}
        - {name: lib, mountPath: /lib, readOnly: true}
        - {name: lib64, mountPath: /lib64, readOnly: true}
      volumes:
      - {name: operator, hostPath: {path: $OPERATOR}}
      - {name: lib, hostPath: {path: /lib}}
      - {name: lib64, hostPath: {path: /lib64}}
