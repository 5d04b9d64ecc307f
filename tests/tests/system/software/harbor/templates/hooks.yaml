apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-survey
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
      - {name: survey, image: 'xebec-example:1', command: [sh, -c, 'test {{ .Values.most }} -gt 0']}
---
apiVersion: sea.example/v1
kind: Harbor
metadata:
  name: home
  annotations:
    # Only now the webhook answers.
    helm.sh/hook: post-install
spec: {berths: 3, ships: [xebec]}
