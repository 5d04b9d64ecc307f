# Takes all free space of the node's disk within seconds. fallocate writes no data, so the host stores none.
apiVersion: v1
kind: Pod
metadata:
  name: filler
spec:
  containers:
    - name: filler
      image: xebec-example:1
      command: [sh, -c, 'i=0; while fallocate -l 128M /fill/$i; do i=$((i + 1)); done; sleep 86400']
      volumeMounts:
        - {name: fill, mountPath: /fill}
  volumes:
    - {name: fill, emptyDir: {}}
