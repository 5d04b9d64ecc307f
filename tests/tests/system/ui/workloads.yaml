# In the host's network: Chromium aborts its requests whenever a network device appears.
apiVersion: apps/v1
kind: Deployment
metadata: {name: talker}
spec:
  selector: {matchLabels: {app: talker}}
  template:
    metadata: {labels: {app: talker}, annotations: {kubectl.kubernetes.io/default-container: main}}
    spec:
      hostNetwork: true
      containers:
        - {name: quiet, image: "xebec-example:1", command: [sh, -c, 'trap exit TERM; sleep 9999 & wait']}
        - name: main
          image: xebec-example:1
          command: [sh, -c, 'echo "<script>alert(1)</script>"; exec serve']
          resources: {limits: {memory: 64Mi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: crasher}
spec:
  selector: {matchLabels: {app: crasher}}
  template:
    metadata: {labels: {app: crasher}}
    spec:
      hostNetwork: true
      containers:
        - name: main
          image: xebec-example:1
          command: [sh, -c, 'echo cannot log in with password=$WORD; exit 3']
          env: [{name: WORD, value: hunter2}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: giant}
spec:
  selector: {matchLabels: {app: giant}}
  template:
    metadata: {labels: {app: giant}}
    spec:
      hostNetwork: true
      containers:
        - name: main
          image: xebec-example:1
          resources: {requests: {memory: 100Ti}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: unmounted}
spec:
  selector: {matchLabels: {app: unmounted}}
  template:
    metadata: {labels: {app: unmounted}}
    spec:
      hostNetwork: true
      containers:
        - name: main
          image: xebec-example:1
          volumeMounts: [{name: settings, mountPath: /settings}]
      volumes: [{name: settings, configMap: {name: missing}}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: unused}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 5Mi}}}
---
apiVersion: v1
kind: Event
metadata: {name: markup}
type: Warning
reason: <b>Bold</b>
message: <img src=x onerror=alert(1)>
involvedObject: {kind: Role, namespace: default, name: <script>alert(1)</script>}
---
apiVersion: v1
kind: Pod
metadata: {name: alone}
spec:
  hostNetwork: true
  containers: [{name: main, image: "xebec-example:1", command: [sh, -c, exit 4]}]
---
apiVersion: v1
kind: Pod
metadata: {name: quoted}
spec:
  hostNetwork: true
  containers: [{name: main, image: "xebec-example:1", command: ["/absent -p $(WORD)"], env: [{name: WORD, value: hunter2}]}]
---
apiVersion: v1
kind: Service
metadata: {name: front}
spec: {type: LoadBalancer, loadBalancerClass: example.com/absent, selector: {app: misspelled}, ports: [port: 80]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: site}
spec: {defaultBackend: {service: {name: back, port: {number: 80}}}}
