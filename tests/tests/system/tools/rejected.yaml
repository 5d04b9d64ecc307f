# An add-on whose objects, or their pods, the API rejects with a message that quotes a secret. See markers.yaml.
apiVersion: batch/v1
kind: Job
metadata: {name: migrate}
spec:
  template: {spec: {restartPolicy: Never, containers: [{name: main, image: "xebec-example:2", env: [{name: A, value: bison-job}]}]}}
---
apiVersion: v1
kind: Pod
metadata: {name: mistyped}
spec: {containers: [{name: main, image: "xebec-example:1", args: bison-no-list, env: {A: bison-no-entry}}]}
---
apiVersion: v1
kind: Pod
metadata: {name: careless}
spec: {containers: [{name: main, image: "xebec-example:1", env: [{name: PLAIN, value: bison-changed}]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: denied, labels: {app: denied}}
spec: {containers: [{name: main, image: "xebec-example:1", env: [{name: A, value: bison-denied}]}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: denied}
spec:
  selector: {matchLabels: {app: denied}}
  template:
    metadata: {labels: {app: denied}}
    spec: {containers: [{name: main, image: "xebec-example:1", env: [{name: A, value: bison-template}]}]}
---
{apiVersion: v1, kind: Secret, metadata: {name: unencoded}, data: {word: bison-not-base64}}
