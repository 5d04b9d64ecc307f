# One of everything that a first look needs: a web server in three copies with probes, configuration and a secret,
# a Service in front, a Job, a ReplicationController and a DaemonSet. The image comes with the bundle and with `make up`; no registry is asked.
apiVersion: v1
kind: ConfigMap
metadata:
  name: hello
data:
  greeting: Hello from Xebec
---
apiVersion: v1
kind: Secret
metadata:
  name: hello
type: Opaque
data:
  # `three-masts`; with `stringData` kubectl could not tell that nothing changed when it applies again.
  password: dGhyZWUtbWFzdHM=
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: hello
  labels: {app: hello}
spec:
  replicas: 3
  selector:
    matchLabels: {app: hello}
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  template:
    metadata:
      labels: {app: hello}
    spec:
      terminationGracePeriodSeconds: 10
      containers:
        - name: web
          image: xebec-example:1
          command: [sh, -c]
          args:
            - |
              mkdir -p /tmp/www
              echo "$(cat /etc/hello/greeting) from $POD_NAME" > /tmp/www/index.html
              exec httpd -f -p 8080 -h /tmp/www
          ports:
            - {name: http, containerPort: 8080}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: PASSWORD
              valueFrom: {secretKeyRef: {name: hello, key: password}}
          resources:
            requests: {cpu: 10m, memory: 16Mi}
            limits: {memory: 64Mi}
          startupProbe:
            httpGet: {path: /, port: http}
            periodSeconds: 1
            failureThreshold: 30
          readinessProbe:
            httpGet: {path: /, port: http}
            periodSeconds: 2
          livenessProbe:
            tcpSocket: {port: http}
            periodSeconds: 5
          lifecycle:
            # Connections that were on their way when the pod was told to go are still answered.
            preStop: {exec: {command: [sleep, "2"]}}
          volumeMounts:
            - {name: config, mountPath: /etc/hello}
            - {name: secret, mountPath: /etc/secret, readOnly: true}
      volumes:
        - name: config
          configMap: {name: hello}
        - name: secret
          secret: {secretName: hello}
---
apiVersion: v1
kind: Service
metadata:
  name: hello
spec:
  type: NodePort
  selector: {app: hello}
  ports:
    - {name: http, port: 80, targetPort: http, nodePort: 30080}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: hello-once
spec:
  completions: 2
  parallelism: 2
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: once
          image: xebec-example:1
          command: [sh, -c, 'echo "counted to $(seq 1 10 | tail -n 1)"']
---
apiVersion: v1
kind: ReplicationController
metadata:
  name: hello-rc
spec:
  replicas: 1
  selector: {app: hello-rc}
  template:
    metadata:
      labels: {app: hello-rc}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: sleep
          image: xebec-example:1
          command: [sleep, "86400"]
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: hello-daemon
spec:
  selector:
    matchLabels: {app: hello-daemon}
  template:
    metadata:
      labels: {app: hello-daemon}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: sleep
          image: xebec-example:1
          command: [sleep, "86400"]
