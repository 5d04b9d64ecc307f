# Three PostgreSQL servers as charts install them, each with a volume of its own. The programs are on the node.
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {clusterIP: None, selector: {app: db}, ports: [{port: 5432}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 3
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      securityContext: {runAsUser: 65534, runAsGroup: 65534, fsGroup: 65534}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: db}}}
      containers:
      - name: postgresql
        image: xebec-example:1
        command:
        - sh
        - -ec
        # As the official image does: the data belong to the server's user alone, whatever fsGroup has opened.
        - |
          if [ ! -d /data/pg ]; then
            rm -rf /data/new
            initdb -U postgres -A trust -E UTF8 --locale=C -D /data/new
            mv /data/new /data/pg
          fi
          chmod 700 /data/pg
          exec postgres -D /data/pg -h '*' -k /tmp -c shared_buffers=16MB -c max_wal_size=48MB -c min_wal_size=32MB
        env:
        - {name: PATH, value: "$POSTGRESQL/bin:/bin"}
        - {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
        readinessProbe: {exec: {command: [pg_isready, -h, /tmp, -U, postgres]}, periodSeconds: 3, timeoutSeconds: 10}
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: lib, mountPath: /lib, readOnly: true}
        - {name: lib64, mountPath: /lib64, readOnly: true}
        - {name: postgresql, mountPath: $POSTGRESQL, readOnly: true}
      volumes:
      - {name: lib, hostPath: {path: /lib}}
      - {name: lib64, hostPath: {path: /lib64}}
      - {name: postgresql, hostPath: {path: $POSTGRESQL}}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 256Mi}}}
