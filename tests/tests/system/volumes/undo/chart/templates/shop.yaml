apiVersion: example.com/v1
kind: Price
metadata: {name: tea}
spec: {cents: {{ .Values.cents }} }
---
apiVersion: v1
kind: Service
metadata: {name: orders}
spec: {selector: {app: db}, ports: [{port: 5432}]}
---
# The test passes in the manifest of the database.
{{ .Values.database | replace "16MB" .Values.buffers }}
