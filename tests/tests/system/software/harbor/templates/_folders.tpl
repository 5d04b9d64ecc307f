{{/* What the operator needs of the node, each folder once: the image has none of it. */}}
{{- define "harbor.folders" -}}
{{ list "/lib" "/lib64" .Values.python .Values.packages | uniq | toJson }}
{{- end }}
