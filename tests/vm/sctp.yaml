# SCTP to the pod `writer`: a Service, and a policy that allows one of the example's pods.
apiVersion: v1
kind: Service
metadata:
  name: sctp
  labels: {step: service}
spec:
  clusterIP: 10.43.0.99
  selector: {app: writer}
  ports:
    - {protocol: SCTP, port: 90, targetPort: 9000}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: sctp
spec:
  podSelector:
    matchLabels: {app: writer}
  ingress:
    - from:
        - podSelector:
            matchLabels: {app: hello-rc}
      ports:
        - {protocol: SCTP, port: 9000}
    # The same port of another protocol allows nothing of SCTP.
    - ports:
        - {protocol: TCP, port: 9000}
