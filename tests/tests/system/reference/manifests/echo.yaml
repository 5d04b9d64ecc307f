# A pod on each node that responds with the node's name over TCP and UDP, and looks up a name when it is asked to.
# Like all programs, it requests CPU, so that the pods of the full node cannot starve it.
apiVersion: v1
kind: Namespace
metadata: {name: echo}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: echo, namespace: echo}
data:
  tcp: while read -r _; do echo "$NODE"; done
  udp: while read -r number; do echo "$NODE $number"; done
  lookup: exec nslookup -type=a kubernetes.default.svc.cluster.local 2>&1
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: echo, namespace: echo}
spec:
  selector: {matchLabels: {app: echo}}
  template:
    metadata: {labels: {app: echo}}
    spec:
      tolerations: [{key: dedicated, operator: Exists}]
      terminationGracePeriodSeconds: 1
      containers:
      - name: tcp
        image: reference/socat:1
        resources: {requests: {cpu: 100m}}
        command: [socat, "TCP-LISTEN:7,fork,reuseaddr,backlog=100", "EXEC:sh /scripts/tcp,nofork"]
        env: &env [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        volumeMounts: &mounts [{name: scripts, mountPath: /scripts}]
        readinessProbe: {tcpSocket: {port: 7}, periodSeconds: 3, timeoutSeconds: 10}
      - name: udp
        image: reference/socat:1
        resources: {requests: {cpu: 100m}}
        # One process serves each flow. With one for each datagram (UDP-RECVFROM), socat sometimes stalls all flows until its timeout.
        command: [socat, -T60, "UDP-LISTEN:7,fork,reuseaddr", "EXEC:sh /scripts/udp"]
        env: *env
        volumeMounts: *mounts
      - name: lookup
        image: reference/socat:1
        resources: {requests: {cpu: 100m}}
        command: [socat, -t10, "TCP-LISTEN:53,fork,reuseaddr", "EXEC:sh /scripts/lookup,nofork"]
        volumeMounts: *mounts
      volumes: [{name: scripts, configMap: {name: echo}}]
---
apiVersion: v1
kind: Service
metadata: {name: echo, namespace: echo}
spec:
  type: NodePort
  selector: {app: echo}
  ports:
  - {name: tcp, port: 7, nodePort: 30007, protocol: TCP}
  - {name: udp, port: 7, nodePort: 30007, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata: {name: sticky, namespace: echo}
spec:
  type: NodePort
  sessionAffinity: ClientIP
  selector: {app: echo}
  ports: [{port: 7, nodePort: 30008}]
---
apiVersion: v1
kind: Service
metadata: {name: lookup, namespace: echo}
spec:
  type: NodePort
  externalTrafficPolicy: Local
  selector: {app: echo}
  ports: [{port: 53, nodePort: 30053}]
---
# With this policy, the pod that responds is on the node that holds the address.
apiVersion: v1
kind: Service
metadata: {name: pool, namespace: echo}
spec:
  type: LoadBalancer
  loadBalancerIP: $ADDRESS
  allocateLoadBalancerNodePorts: false
  externalTrafficPolicy: Local
  selector: {app: echo}
  ports: [{port: 30007, targetPort: 7}]
