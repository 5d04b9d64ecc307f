apiVersion: v1
kind: Pod
metadata: {name: echo, labels: {app: echo}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
    - name: main
      image: xebec-example:1
      command: [sh, -c, 'echo first; echo second; serve & while read -r line; do echo "got $line"; done']
      stdin: true
      readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
