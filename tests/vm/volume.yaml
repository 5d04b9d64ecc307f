# A pod with a volume of the default StorageClass, `local`. It logs its preStop hook there, and its end 5 s after SIGTERM.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 32Mi}
---
apiVersion: v1
kind: Pod
metadata:
  name: writer
  labels: {app: writer}
spec:
  containers:
    - name: writer
      image: xebec-example:1
      command: [sh, -c, "trap 'sleep 5; echo end >>/data/stop; exit' TERM; sleep 86400 & wait"]
      lifecycle:
        preStop: {exec: {command: [sh, -c, 'echo preStop >/data/stop']}}
      volumeMounts:
        - {name: data, mountPath: /data}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: data}
