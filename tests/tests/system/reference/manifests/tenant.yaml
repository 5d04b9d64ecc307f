# One pod of the full node.
apiVersion: v1
kind: ServiceAccount
metadata: {name: $NAME, namespace: $NAMESPACE}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: $NAME, namespace: $NAMESPACE}
data: {index.html: $NAME}
---
apiVersion: v1
kind: Secret
metadata: {name: $NAME, namespace: $NAMESPACE}
stringData: {password: $NAME}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: $NAME, namespace: $NAMESPACE}
spec:
  selector: {matchLabels: {app: $NAME}}
  template:
    metadata: {labels: {app: $NAME}}
    spec:
      serviceAccountName: $NAME
      nodeSelector: {kubernetes.io/hostname: $NODE}
      tolerations: [{key: dedicated, operator: Exists}]
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: xebec-example:1
        command: [httpd, -f, -p, "8080", -h, /www]
        startupProbe: {tcpSocket: {port: 8080}, periodSeconds: 5, timeoutSeconds: 10, failureThreshold: 60}
        readinessProbe: {httpGet: {port: 8080, path: /secret/password}, timeoutSeconds: 10}
        livenessProbe: {httpGet: {port: 8080, path: /config/index.html}, periodSeconds: 20, timeoutSeconds: 10}
        volumeMounts:
        - {name: config, mountPath: /www/config}
        - {name: secret, mountPath: /www/secret}
        - {name: data, mountPath: /data}
      volumes:
      - {name: config, configMap: {name: $NAME}}
      - {name: secret, secret: {secretName: $NAME}}
      - {name: data, $VOLUME}
