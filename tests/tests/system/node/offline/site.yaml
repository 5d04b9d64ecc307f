# An application and its database. Every second the application writes what it reaches to /var/log/site/app on its node.
# The test of the virtual machine uses this file too.
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {greeting: hello}
---
apiVersion: v1
kind: Secret
metadata: {name: password}
stringData: {password: swordfish}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  selector: {app: db}
  ports: [{name: allowed, port: 80, targetPort: sql}, {name: denied, port: 81, targetPort: 8081}]
---
apiVersion: v1
kind: Service
metadata: {name: replicas}
spec: {selector: {app: db}, clusterIP: None}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db}
spec:
  podSelector: {matchLabels: {app: db}}
  ingress: [{from: [{podSelector: {matchLabels: {app: app}}}], ports: [{port: sql}]}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: replicas
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      tolerations: [{operator: Exists, effect: NoExecute}]
      containers:
        - name: db
          image: xebec-example:1
          command:
            - sh
            - -c
            - |
              [ -e /data/row ] || dd if=/proc/sys/kernel/random/uuid of=/data/row conv=fsync
              httpd -p 8081 -h /data
              exec httpd -f -p 8080 -h /data
          ports: [{name: sql, containerPort: 8080}]
          readinessProbe: {httpGet: {port: 8081, path: /row}, periodSeconds: 1, timeoutSeconds: 30}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 32Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: app, labels: {app: app}}
spec:
  terminationGracePeriodSeconds: 1
  tolerations: [{operator: Exists, effect: NoExecute}]
  containers:
    - name: app
      image: xebec-example:1
      command:
        - sh
        - -c
        - |
          get() { timeout 3 wget -qO- "http://$1/row" || echo unreachable; }
          echo >>/out/starts
          touch /out/alive
          httpd -p 8080 -h /out
          while sleep 1; do
            token=$(head -c 3 /var/run/secrets/kubernetes.io/serviceaccount/token)
            echo "$(cat /in/greeting) $(cat /in/password) $token $(get db:81) $(get db) $(get db-0.replicas:8080)" >/out/app
          done
      envFrom: [{configMapRef: {name: settings}}, {secretRef: {name: missing, optional: true}}]
      startupProbe: {httpGet: {port: 8080, path: /alive}, periodSeconds: 1, failureThreshold: 600}
      livenessProbe: {httpGet: {port: 8080, path: /alive}, periodSeconds: 1, timeoutSeconds: 30}
      volumeMounts: [{name: in, mountPath: /in}, {name: out, mountPath: /out}]
  volumes:
    - {name: in, projected: {sources: [{configMap: {name: settings}}, {secret: {name: password}}]}}
    - {name: out, hostPath: {path: /var/log/site, type: DirectoryOrCreate}}
