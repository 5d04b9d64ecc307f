# Argo CD without its web server. Its controller reads the whole cluster, and writes only to the shop's namespace.
apiVersion: v1
kind: Namespace
metadata: {name: argocd}
---
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: applications.argoproj.io}
spec:
  group: argoproj.io
  scope: Namespaced
  names: {kind: Application, plural: applications}
  versions:
  - {name: v1alpha1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: appprojects.argoproj.io}
spec:
  group: argoproj.io
  scope: Namespaced
  names: {kind: AppProject, plural: appprojects}
  versions:
  - {name: v1alpha1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: controller, namespace: argocd}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: argocd}
rules: [{apiGroups: ["*"], resources: ["*"], verbs: [get, list, watch]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: argocd}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: argocd}
subjects: [{kind: ServiceAccount, name: controller, namespace: argocd}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: controller, namespace: argocd}
rules:
- {apiGroups: [argoproj.io], resources: [applications], verbs: [update, patch]}
- {apiGroups: [""], resources: [events], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: controller, namespace: argocd}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: controller}
subjects: [{kind: ServiceAccount, name: controller, namespace: argocd}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: argocd, namespace: shop}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: edit}
subjects: [{kind: ServiceAccount, name: controller, namespace: argocd}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: argocd-cm, namespace: argocd, labels: {app.kubernetes.io/part-of: argocd}}
---
apiVersion: v1
kind: Secret
metadata: {name: argocd-secret, namespace: argocd, labels: {app.kubernetes.io/part-of: argocd}}
stringData: {server.secretkey: only-for-this-test}
---
apiVersion: v1
kind: Service
metadata: {name: argocd-redis, namespace: argocd}
spec: {selector: {app: redis}, ports: [{port: 6379}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: redis, namespace: argocd}
spec:
  selector: {matchLabels: {app: redis}}
  template:
    metadata: {labels: {app: redis}}
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsUser: 999}
      containers:
      - name: redis
        image: reference/redis:1
        resources: {requests: {cpu: 100m}}
        command: [redis-server, --save, "", --protected-mode, "no"]
        readinessProbe: {tcpSocket: {port: 6379}, periodSeconds: 3, timeoutSeconds: 10}
---
apiVersion: v1
kind: Service
metadata: {name: argocd-repo-server, namespace: argocd}
spec: {selector: {app: repo-server}, ports: [{port: 8081}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: repo-server, namespace: argocd}
spec:
  selector: {matchLabels: {app: repo-server}}
  template:
    metadata: {labels: {app: repo-server}}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {runAsUser: 999}
      containers:
      - name: repo-server
        image: reference/argocd:1
        resources: {requests: {cpu: 100m}}
        command: [argocd, --redis=argocd-redis:6379]
        env:
        - {name: ARGOCD_BINARY_NAME, value: argocd-repo-server}
        - {name: ARGOCD_GPG_ENABLED, value: "false"}
        readinessProbe: {httpGet: {port: 8084, path: /healthz}, periodSeconds: 3, timeoutSeconds: 10}
        livenessProbe: {httpGet: {port: 8084, path: "/healthz?full=true"}, initialDelaySeconds: 30, periodSeconds: 30, timeoutSeconds: 10}
        volumeMounts: [{name: plugins, mountPath: /home/argocd/cmp-server/plugins}]
      volumes: [{name: plugins, emptyDir: {}}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: controller, namespace: argocd}
spec:
  selector: {matchLabels: {app: controller}}
  template:
    metadata: {labels: {app: controller}}
    spec:
      serviceAccountName: controller
      enableServiceLinks: false
      securityContext: {runAsUser: 999}
      containers:
      - name: controller
        image: reference/argocd:1
        resources: {requests: {cpu: 100m}}
        command: [argocd, --redis=argocd-redis:6379, --repo-server=argocd-repo-server:8081]
        env: [{name: ARGOCD_BINARY_NAME, value: argocd-application-controller}]
        readinessProbe: {httpGet: {port: 8082, path: /healthz}, periodSeconds: 3, timeoutSeconds: 10}
---
apiVersion: argoproj.io/v1alpha1
kind: AppProject
metadata: {name: default, namespace: argocd}
spec:
  sourceRepos: ["$REPOSITORY"]
  destinations: [{server: "https://kubernetes.default.svc", namespace: shop}]
---
apiVersion: argoproj.io/v1alpha1
kind: Application
metadata: {name: shop, namespace: argocd}
spec:
  project: default
  source: {repoURL: "$REPOSITORY", targetRevision: main, path: .}
  destination: {server: "https://kubernetes.default.svc", namespace: shop}
  syncPolicy: {automated: {prune: true, selfHeal: true}}
