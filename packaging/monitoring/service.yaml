# The leader keeps the Endpoints of the Service with this name: every master, with these ports.
apiVersion: v1
kind: Service
metadata:
  name: xebec-masters
  namespace: kube-system
  labels: {app.kubernetes.io/name: xebec-masters}
spec:
  clusterIP: None
  ports:
  - {name: api, port: 6443}
  - {name: controllers, port: 10257}
  - {name: scheduler, port: 10259}
