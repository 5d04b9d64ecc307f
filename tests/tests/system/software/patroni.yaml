# PostgreSQL under Patroni, which keeps everything in the Kubernetes API: the leader's lock and position in Endpoints, its
# members in annotations of their pods. The programs are on the node.
apiVersion: v1
kind: ServiceAccount
metadata: {name: patroni}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: patroni}
rules:
- {apiGroups: [""], resources: [endpoints], verbs: [create, get, list, patch, update, watch]}
- {apiGroups: [""], resources: [pods], verbs: [get, list, patch, update, watch]}
- {apiGroups: [""], resources: [services], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: patroni}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: patroni}
subjects: [{kind: ServiceAccount, name: patroni}]
---
# Leads to whom Patroni names in the Endpoints.
apiVersion: v1
kind: Service
metadata: {name: sql, labels: {application: patroni, cluster-name: sql}}
spec:
  ports: [{port: 5432}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: patroni}
data:
  patroni.yml: |
    scope: sql
    kubernetes:
      use_endpoints: true
      labels: {application: patroni}
      scope_label: cluster-name
      ports: [{port: 5432}]
    restapi: {listen: "0.0.0.0:8008"}
    bootstrap:
      dcs: {ttl: 20, loop_wait: 2, retry_timeout: 8}
      initdb: [{encoding: UTF8}, {locale: C}, no-sync]
    postgresql:
      listen: "0.0.0.0:5432"
      data_dir: /data/pg
      bin_dir: $POSTGRESQL/bin
      pgpass: /data/pgpass
      parameters: {unix_socket_directories: /data, fsync: "off", shared_buffers: 16MB}
      pg_hba: [local all all trust, host all all all md5, host replication all all md5]
      authentication:
        superuser: {username: postgres, password: helm}
        replication: {username: standby, password: rudder}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: sql}
spec:
  replicas: 2
  serviceName: sql
  podManagementPolicy: Parallel
  selector: {matchLabels: {application: patroni, cluster-name: sql}}
  template:
    metadata: {labels: {application: patroni, cluster-name: sql}}
    spec:
      serviceAccountName: patroni
      securityContext: {runAsUser: 65534, runAsGroup: 65534, fsGroup: 65534}
      containers:
      - name: patroni
        image: xebec-example:1
        command: [$PYTHON/bin/python3, -m, patroni, /patroni/patroni.yml]
        env:
        - {name: PYTHONPATH, value: $PACKAGES}
        - {name: PYTHONDONTWRITEBYTECODE, value: "1"}
        - {name: PATRONI_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: PATRONI_KUBERNETES_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: PATRONI_KUBERNETES_POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - {name: PATRONI_POSTGRESQL_CONNECT_ADDRESS, value: "$(PATRONI_KUBERNETES_POD_IP):5432"}
        - {name: PATRONI_RESTAPI_CONNECT_ADDRESS, value: "$(PATRONI_KUBERNETES_POD_IP):8008"}
        readinessProbe: {httpGet: {port: 8008, path: /readiness}, periodSeconds: 2, timeoutSeconds: 10}
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: patroni, mountPath: /patroni}
        - {name: lib, mountPath: /lib, readOnly: true}
        - {name: lib64, mountPath: /lib64, readOnly: true}
        - {name: python, mountPath: $PYTHON, readOnly: true}
        - {name: postgresql, mountPath: $POSTGRESQL, readOnly: true}
        - {name: packages, mountPath: $PACKAGES, readOnly: true}
      volumes:
      - {name: data, emptyDir: {}}
      - {name: patroni, configMap: {name: patroni}}
      - {name: lib, hostPath: {path: /lib}}
      - {name: lib64, hostPath: {path: /lib64}}
      - {name: python, hostPath: {path: $PYTHON}}
      - {name: packages, hostPath: {path: $PACKAGES}}
      - {name: postgresql, hostPath: {path: $POSTGRESQL}}
