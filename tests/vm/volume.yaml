# A pod with a volume of the default StorageClass, `local`.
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
spec:
  containers:
    - name: sleep
      image: xebec-example:1
      command: [sleep, "86400"]
      volumeMounts:
        - {name: data, mountPath: /data}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: data}
