apiVersion: v1
kind: ConfigMap
metadata: {name: release}
data:
  revision: "<{{ .Values.revision }}>"
  pg_hba.conf: host all postgres all trust
  start: |
    set -e
    if [ ! -d /data/pg ]; then
        rm -rf /data/new
        initdb --username=postgres --locale=C /data/new
        mv /data/new /data/pg
    fi
    # fsGroup has made it writable for the group.
    chmod 700 /data/pg
    exec postgres -D /data/pg -h 0.0.0.0 -k /tmp -c hba_file=/release/pg_hba.conf -c shared_buffers=16MB
---
apiVersion: v1
kind: Service
metadata: {name: postgresql}
spec:
  type: LoadBalancer
  loadBalancerIP: "{{ .Values.address }}"
  externalTrafficPolicy: Local
  selector: {app: postgresql}
  ports: [{port: 5432}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgresql}
spec:
  selector: {matchLabels: {app: postgresql}}
  template:
    metadata: {labels: {app: postgresql}}
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999}
      nodeSelector: {kubernetes.io/hostname: "{{ .Values.node }}"}
      tolerations: [{key: dedicated, operator: Exists}]
      containers:
      - name: postgresql
        image: reference/postgresql:1
        resources: {requests: {cpu: 100m}}
        command: [sh, /release/start]
        env: [{name: PATH, value: "/usr/lib/postgresql/15/bin:/bin"}]
        startupProbe: {exec: {command: [pg_isready, -h, 127.0.0.1, -U, postgres]}, periodSeconds: 3, timeoutSeconds: 10, failureThreshold: 100}
        livenessProbe: {exec: {command: [pg_isready, -h, 127.0.0.1, -U, postgres]}, timeoutSeconds: 10}
        volumeMounts: [{name: data, mountPath: /data}, {name: release, mountPath: /release}]
      volumes: [{name: release, configMap: {name: release}}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 512Mi}}}
