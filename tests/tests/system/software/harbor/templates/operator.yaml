apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
data:
  operator.py: |
    {{- .Files.Get "operator.py" | nindent 4 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}
spec:
  selector: {matchLabels: {app: {{ .Release.Name }}}}
  template:
    metadata:
      labels: {app: {{ .Release.Name }}}
    spec:
      serviceAccountName: {{ .Release.Name }}
      terminationGracePeriodSeconds: 5
      containers:
      - name: operator
        image: xebec-example:1
        command: [{{ .Values.python }}/bin/python3, -m, kopf, run, --standalone, --all-namespaces, /operator/operator.py]
        env:
        - {name: PYTHONPATH, value: {{ .Values.packages }}}
        - {name: PYTHONDONTWRITEBYTECODE, value: "1"}
        - {name: MOST, value: {{ .Values.most | quote }}}
        readinessProbe: {tcpSocket: {port: 8443}, periodSeconds: 1}
        volumeMounts:
        - {name: operator, mountPath: /operator}
        - {name: tls, mountPath: /tls}
        {{- range $number, $folder := include "harbor.folders" . | fromJsonArray }}
        - {name: node-{{ $number }}, mountPath: {{ $folder }}, readOnly: true}
        {{- end }}
      volumes:
      - {name: operator, configMap: {name: {{ .Release.Name }}}}
      - {name: tls, secret: {secretName: {{ .Release.Name }}-tls}}
      {{- range $number, $folder := include "harbor.folders" . | fromJsonArray }}
      - {name: node-{{ $number }}, hostPath: {path: {{ $folder }}}}
      {{- end }}
