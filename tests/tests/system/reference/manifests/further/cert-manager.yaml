# cert-manager renews this certificate every five minutes. The pod is ready while its copy is less than 20 minutes old.
apiVersion: v1
kind: Namespace
metadata: {name: certificates}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: self-signed, namespace: certificates}
spec: {selfSigned: {}}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: server, namespace: certificates}
spec:
  issuerRef: {name: self-signed}
  secretName: server-tls
  commonName: server.example.com
  dnsNames: [server.example.com]
  privateKey: {algorithm: ECDSA}
  duration: 1h
  renewBefore: 55m
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: server, namespace: certificates}
spec:
  selector: {matchLabels: {app: server}}
  template:
    metadata: {labels: {app: server}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: server
        image: reference/socat:1
        command: [sleep, infinity]
        readinessProbe:
          exec: {command: [sh, -c, "find -L /tls/tls.crt -mmin -20 | grep ."]}
          timeoutSeconds: 10
        volumeMounts: [{name: tls, mountPath: /tls}]
      volumes: [{name: tls, secret: {secretName: server-tls}}]
