# Every word that begins with the marker is a secret.
{apiVersion: v1, kind: Secret, metadata: {name: words}, stringData: {WORD: bison-secret, QUOTED: 'a"bison\quoted'}}
---
{apiVersion: v1, kind: Secret, metadata: {name: files}, stringData: {file: "bison-first-line\nbison-second-line\n"}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {SETTING: bison-setting}}
---
apiVersion: v1
kind: Pod
metadata: {name: one-string, annotations: {note: bison-annotation}}
spec:
  containers:
    - name: main
      image: &image xebec-example:1
      command: ["redis-server --requirepass $(WORD) $(QUOTED) bison-command"]
      envFrom: [secretRef: {name: words}]
    - {name: path, image: *image, command: ["/bin/absent\nbison-path"]}
---
apiVersion: v1
kind: Pod
metadata: {name: hooked}
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: main
      image: &image xebec-example:1
      lifecycle:
        postStart: {exec: {command: [sh, -c, "echo bison-hook >&2; echo bison-hook >&2; exit 1"]}}
        preStop: {exec: {command: ["absent bison-stop"]}}
    - name: http
      image: *image
      command: [sleep, "999"]
      lifecycle: {postStart: {httpGet: {port: 1, path: "/?k=bison-hook-query"}}}
---
apiVersion: v1
kind: Pod
metadata: {name: probed}
spec:
  containers:
    - name: main
      image: &image xebec-example:1
      readinessProbe: {exec: {command: [sh, -c, "echo bison-probe; echo bison-probe; exit 1"]}}
      livenessProbe: {httpGet: {port: 1, path: "/?k=bison-query", httpHeaders: [{name: A, value: bison-header}]}, failureThreshold: 999}
    - name: slow
      image: *image
      command: [sleep, "999"]
      readinessProbe: {exec: {command: [sh, -c, "sleep 3 # bison-slow"]}}
      livenessProbe: {exec: {command: ["absent bison-absent-probe"]}, failureThreshold: 999}
---
apiVersion: v1
kind: Pod
metadata: {name: careless}
spec:
  restartPolicy: Never
  containers:
    - name: main
      image: xebec-example:1
      command: [sh, -c, 'echo given $PLAIN $SETTING $0 ${1#*=} | tee /dev/termination-log; cat /files/file; exit 1']
      args: [bison-argument, --word=bison-flag]
      env: [{name: PLAIN, value: bison-variable}, {name: SETTING, valueFrom: {configMapKeyRef: {name: settings, key: SETTING}}}]
      volumeMounts: [{name: files, mountPath: /files}]
  volumes: [{name: files, secret: {secretName: files}}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: quoting}
spec:
  matchConstraints:
    objectSelector: {matchLabels: {app: denied}}
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
  validations: [{expression: "false", messageExpression: "'not allowed: ' + object.spec.containers[0].env[0].value"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: quoting}
spec: {policyName: quoting, validationActions: [Deny]}
---
apiVersion: batch/v1
kind: Job
metadata: {name: migrate}
spec:
  suspend: true
  template: {spec: {restartPolicy: Never, containers: [{name: main, image: "xebec-example:1", env: [{name: A, value: bison-stored}]}]}}
---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: closed}, spec: {podSelector: {matchLabels: {app: denied}}}}
