# A pod that logs one line, as soon as it has resolved a Service.
apiVersion: v1
kind: Pod
metadata: {name: resolver}
spec:
  containers:
    - name: resolver
      image: xebec-example:1
      command: [sh, -c]
      args:
        - |
          until nslookup -type=a kubernetes.default.svc.cluster.local 2>&1 | grep -q ^Name:; do sleep 0.1; done
          echo resolved
          exec sleep 86400
