# A pod $NAME with a volume of every type but nfs. $HOST is a folder of the host.
{apiVersion: v1, kind: ConfigMap, metadata: {name: $NAME}, data: {key: first}}
---
{apiVersion: v1, kind: Secret, metadata: {name: $NAME}, stringData: {key: secret}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: $NAME-local}
spec:
  storageClassName: $NAME-local
  capacity: {storage: 32Mi}
  accessModes: [ReadWriteOnce]
  local: {path: $HOST/local}
  mountOptions: [noexec]
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: $NAME-path}
spec: {storageClassName: $NAME-path, capacity: {storage: 32Mi}, accessModes: [ReadWriteOnce], hostPath: {path: $HOST/path}}
---
apiVersion: v1
kind: Pod
metadata: {name: $NAME}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: c
    image: xebec-example:1
    command: [sh, -c, 'until rm /rw/empty/exit 2>/dev/null; do sleep 1; done']
    volumeDevices: [{name: block, devicePath: /dev/block}]
    volumeMounts:
    - {name: empty, mountPath: /rw/empty}
    - {name: memory, mountPath: /rw/memory}
    - {name: host, mountPath: /rw/host, subPath: media}
    - {name: local, mountPath: /rw/local}
    - {name: path, mountPath: /rw/path}
    - {name: csi, mountPath: /rw/csi, subPath: part}
    - {name: ephemeral, mountPath: /rw/ephemeral}
    - {name: inline, mountPath: /rw/inline}
    - {name: config, mountPath: /ro/config}
    - {name: secret, mountPath: /ro/secret, subPath: key}
    - {name: downward, mountPath: /ro/downward}
    - {name: image, mountPath: /ro/image}
  volumes:
  - {name: empty, emptyDir: {}}
  - {name: memory, emptyDir: {medium: Memory}}
  - {name: host, hostPath: {path: $HOST}}
  - {name: local, persistentVolumeClaim: {claimName: $NAME-local}}
  - {name: path, persistentVolumeClaim: {claimName: $NAME-path}}
  - {name: csi, persistentVolumeClaim: {claimName: $NAME-csi}}
  - {name: block, persistentVolumeClaim: {claimName: $NAME-block}}
  - {name: ephemeral, ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}}}}
  - {name: inline, csi: {driver: disks.example}}
  - {name: config, configMap: {name: $NAME}}
  - {name: secret, secret: {secretName: $NAME}}
  - {name: downward, downwardAPI: {items: [{path: name, fieldRef: {fieldPath: metadata.name}}]}}
  - {name: image, image: {reference: 'xebec-example:1'}}
