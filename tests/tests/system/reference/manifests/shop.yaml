# The content of the git repository.
apiVersion: v1
kind: ConfigMap
metadata: {name: shop}
data: {index.html: "revision <$REVISION>"}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  replicas: 2
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: xebec-example:1
        resources: {requests: {cpu: 100m}}
        command: [httpd, -f, -p, "8080", -h, /www]
        readinessProbe: {httpGet: {port: 8080}, periodSeconds: 3, timeoutSeconds: 10}
        volumeMounts: [{name: pages, mountPath: /www}]
      volumes: [{name: pages, configMap: {name: shop}}]
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec:
  selector: {app: shop}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  ingressClassName: traefik
  rules:
  - host: shop.example
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: shop, port: {number: 80}}}}]}
