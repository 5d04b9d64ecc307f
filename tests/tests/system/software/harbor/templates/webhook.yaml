{{- $name := .Release.Name }}
{{- $host := printf "%s.%s.svc" $name .Release.Namespace }}
{{- $tls := dict }}
{{- with lookup "v1" "Secret" .Release.Namespace (printf "%s-tls" $name) }}
{{- $tls = .data }}
{{- else }}
{{- $made := genSelfSignedCert $host nil (list $host) 365 }}
{{- $tls = dict "tls.crt" (b64enc $made.Cert) "tls.key" (b64enc $made.Key) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-tls
type: kubernetes.io/tls
data:
  {{- toYaml $tls | nindent 2 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
spec:
  selector: {app: {{ $name }}}
  ports: [{port: 443, targetPort: 8443}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata:
  name: {{ $name }}
webhooks:
- name: berths.sea.example
  clientConfig:
    service: {name: {{ $name }}, namespace: {{ .Release.Namespace }}, path: /berths}
    caBundle: {{ index $tls "tls.crt" }}
  rules:
  - {apiGroups: [sea.example], apiVersions: [v1], resources: [harbors], operations: [CREATE, UPDATE]}
  admissionReviewVersions: [v1]
  sideEffects: None
