# What `--gateway-api` adds to the bundled Traefik, beside the CRDs of the Gateway API.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "xebec:traefik-gateway"}
rules:
  - {apiGroups: [""], resources: [configmaps, namespaces], verbs: [get, list, watch]}
  - apiGroups: [gateway.networking.k8s.io]
    resources: [backendtlspolicies, gatewayclasses, gateways, grpcroutes, httproutes, referencegrants, tlsroutes]
    verbs: [get, list, watch]
  - apiGroups: [gateway.networking.k8s.io]
    resources: [backendtlspolicies/status, gatewayclasses/status, gateways/status, grpcroutes/status, httproutes/status, tlsroutes/status]
    verbs: [update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: "xebec:traefik-gateway"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "xebec:traefik-gateway"}
subjects: [{kind: ServiceAccount, name: traefik, namespace: traefik}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: traefik}
spec: {controllerName: traefik.io/gateway-controller}
---
# It has the name that it has on k3s, so that routes need no change. A listener names the port in Traefik's pod.
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: traefik-gateway, namespace: kube-system}
spec:
  gatewayClassName: traefik
  listeners:
    - {name: web, port: 8000, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}
