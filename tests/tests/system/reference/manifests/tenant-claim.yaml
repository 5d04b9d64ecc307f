apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $NAME, namespace: $NAMESPACE}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}
