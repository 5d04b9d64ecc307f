# What `xebec server --ingress-controller traefik` applies. A master writes it to DATA_DIR/server/traefik.yaml at each start.
# To adjust Traefik, copy that file into DATA_DIR/server/manifests, and edit the copy: its objects replace the bundled ones.
apiVersion: v1
kind: Namespace
metadata:
  name: traefik
---
# A cluster can reserve the system's priority classes for the namespaces that have a quota for them.
apiVersion: v1
kind: ResourceQuota
metadata: {name: critical-pods, namespace: traefik}
spec:
  hard: {pods: "10k"}
  scopeSelector:
    matchExpressions: [{scopeName: PriorityClass, operator: In, values: [system-cluster-critical]}]
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: traefik, namespace: traefik}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "xebec:traefik"}
rules:
  - {apiGroups: [""], resources: [nodes, secrets, services], verbs: [get, list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
  - {apiGroups: [networking.k8s.io], resources: [ingressclasses, ingresses], verbs: [get, list, watch]}
  - {apiGroups: [networking.k8s.io], resources: [ingresses/status], verbs: [update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: "xebec:traefik"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "xebec:traefik"}
subjects: [{kind: ServiceAccount, name: traefik, namespace: traefik}]
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata:
  name: traefik
  annotations: {ingressclass.kubernetes.io/is-default-class: "true"}
spec: {controller: traefik.io/ingress-controller}
---
apiVersion: v1
kind: Service
metadata: {name: traefik, namespace: traefik}
spec:
  type: LoadBalancer
  ipFamilyPolicy: PreferDualStack
  selector: {app.kubernetes.io/name: traefik}
  ports:
    - {name: web, port: 80, protocol: TCP, targetPort: web}
    - {name: websecure, port: 443, protocol: TCP, targetPort: websecure}
---
# Without `replicas`, so that `kubectl scale` lasts.
apiVersion: apps/v1
kind: Deployment
metadata: {name: traefik, namespace: traefik}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: traefik}
  template:
    metadata:
      labels: {app.kubernetes.io/name: traefik}
    spec:
      serviceAccountName: traefik
      priorityClassName: system-cluster-critical
      enableServiceLinks: false
      tolerations: [{key: node-role.kubernetes.io/control-plane, operator: Exists, effect: NoSchedule}]
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: traefik
          image: docker.io/library/traefik:v3.7.1
          command: [traefik]
          args:
            - --entrypoints.web.address=:8000
            - --entrypoints.websecure.address=:8443
            - --entrypoints.websecure.http.tls=true
            - --providers.kubernetesingress.ingressendpoint.publishedservice=traefik/traefik
            - --ping
            - --global.checknewversion=false
            - --global.sendanonymoususage=false
            - --log.level=INFO
            - --log.nocolor
          ports:
            - {name: web, containerPort: 8000, protocol: TCP}
            - {name: websecure, containerPort: 8443, protocol: TCP}
          readinessProbe: {httpGet: {path: /ping, port: 8080}, periodSeconds: 3, timeoutSeconds: 3}
          livenessProbe: {httpGet: {path: /ping, port: 8080}, timeoutSeconds: 5, failureThreshold: 6}
          lifecycle:
            preStop: {sleep: {seconds: 3}}
          resources:
            requests: {cpu: 50m, memory: 64Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
