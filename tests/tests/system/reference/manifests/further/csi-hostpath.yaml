# The pod is ready while it can write to a volume of the CSI hostpath driver.
apiVersion: v1
kind: Namespace
metadata: {name: csi}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: writer, namespace: csi}
spec:
  selector: {matchLabels: {app: writer}}
  template:
    metadata: {labels: {app: writer}}
    spec:
      terminationGracePeriodSeconds: 1
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999}
      containers:
      - name: writer
        image: reference/socat:1
        command: [sleep, infinity]
        readinessProbe:
          exec: {command: [sh, -c, "date >>/data/probes"]}
          timeoutSeconds: 10
        volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {storageClassName: csi-hostpath-fast, accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}
