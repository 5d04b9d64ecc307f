apiVersion: v1
kind: List
items:
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: web}
  spec:
    selector: {matchLabels: {app: web}}
    template:
      metadata: {labels: {app: web}}
      spec: &pod
        terminationGracePeriodSeconds: 0
        volumes: [{name: password, secret: {secretName: password}}, {name: scratch, emptyDir: {}}]
        containers:
        - name: main
          image: xebec-example:1
          imagePullPolicy: Never
          command: [sh, -c, "cat /password/word && exec sleep 9999"]
          env: [{name: EMPTY, value: ""}, {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          resources: {requests: {cpu: 1m}}
          volumeMounts: [{name: password, mountPath: /password}]
- apiVersion: apps/v1
  kind: StatefulSet
  metadata: {name: db}
  spec:
    serviceName: db
    selector: {matchLabels: {app: db}}
    template: {metadata: {labels: {app: db}}, spec: *pod}
    volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], storageClassName: local-path, resources: {requests: {storage: 1Gi}}}
- apiVersion: apps/v1
  kind: DaemonSet
  metadata: {name: logs}
  spec:
    selector: {matchLabels: {app: logs}}
    template: {metadata: {labels: {app: logs}}, spec: *pod}
- apiVersion: batch/v1
  kind: Job
  metadata: {name: once}
  spec: &job
    template:
      spec:
        restartPolicy: Never
        containers: [{name: main, image: "xebec-example:1", imagePullPolicy: Never, command: ["true"]}]
- {apiVersion: batch/v1, kind: CronJob, metadata: {name: nightly}, spec: {schedule: "0 0 * * *", suspend: true, jobTemplate: {spec: *job}}}
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: data, annotations: {pv.kubernetes.io/provisioned-by: rancher.io/local-path}}
  spec:
    accessModes: [ReadWriteOnce]
    capacity: {storage: 1Gi}
    storageClassName: local-path
    claimRef: {namespace: default, name: data-db-0}
    hostPath: {path: /run/local-path/data, type: DirectoryOrCreate}
- {apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: local-path}, provisioner: rancher.io/local-path}
- {apiVersion: v1, kind: Secret, metadata: {name: password}, stringData: {word: "open sesame\n", empty: ""}}
- apiVersion: v1
  kind: ConfigMap
  metadata: {name: texts}
  data: {html: "<b>Größe & 大小</b>", empty: ""}
  binaryData: {bytes: AP8=}
- {apiVersion: v1, kind: Service, metadata: {name: db}, spec: {clusterIP: None, selector: {app: db}}}
- apiVersion: v1
  kind: Service
  metadata: {name: web}
  spec: {type: NodePort, clusterIP: 10.100.0.80, selector: {app: web}, ports: [{port: 80, nodePort: 30080}]}
- apiVersion: discovery.k8s.io/v1
  kind: EndpointSlice
  metadata: {name: zoned}
  addressType: IPv4
  endpoints: [{addresses: [10.244.1.1], zone: a, nodeName: old, hints: {forZones: [{name: b}]}}]
- {apiVersion: v1, kind: ResourceQuota, metadata: {name: pods}, spec: {hard: {pods: 20}}}
- {apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: db}, spec: {minAvailable: 0, selector: {matchLabels: {app: db}}}}
- {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: all}, spec: {podSelector: {}, ingress: [{}]}}
- {apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: web}, spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}}
- apiVersion: autoscaling/v2
  kind: HorizontalPodAutoscaler
  metadata: {name: absent}
  spec: {maxReplicas: 2, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: absent}}
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicy
  metadata: {name: named}
  spec:
    matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [configmaps]}]}
    validations: [{expression: "object.metadata.name != 'forbidden'"}]
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: widgets.example.com}
  spec:
    group: example.com
    scope: Namespaced
    names: {kind: Widget, plural: widgets}
    versions:
    - &version
      name: v1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns: [{name: Size, type: integer, jsonPath: .spec.size}]
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec: {type: object, x-kubernetes-preserve-unknown-fields: true, properties: {size: {type: integer, default: 3, minimum: 0}}}
    - {<<: *version, name: v1beta1, storage: false}
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: gadgets.example.com}
  spec:
    group: example.com
    scope: Cluster
    names: {kind: Gadget, plural: gadgets}
    conversion:
      strategy: Webhook
      webhook: {conversionReviewVersions: [v1], clientConfig: {url: "https://127.0.0.1:9443/convert"}}
    versions: [*version, {name: v2, served: false, storage: false, schema: {openAPIV3Schema: {type: object}}}]
- {apiVersion: example.com/v1, kind: Widget, metadata: {name: one}, spec: {text: "<&>", ratio: 0.1, large: 9007199254740993}}
- {apiVersion: example.com/v1, kind: Gadget, metadata: {name: one}, spec: {}}
