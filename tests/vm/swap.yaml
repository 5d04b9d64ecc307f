# Each container writes 80 MiB to memory under a limit of 64 MiB. Only the first is entitled to swap: the second's request equals its limit.
apiVersion: v1
kind: Pod
metadata:
  name: swapper
spec:
  restartPolicy: Never
  containers:
    - name: burstable
      image: xebec-example:1
      command: [dd, if=/dev/zero, of=/dev/null, bs=80M, count=1]
      resources: {requests: {memory: 60Mi}, limits: {memory: 64Mi}}
    - name: fixed
      image: xebec-example:1
      command: [dd, if=/dev/zero, of=/dev/null, bs=80M, count=1]
      resources: {requests: {memory: 64Mi}, limits: {memory: 64Mi}}
