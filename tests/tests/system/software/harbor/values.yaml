# The most berths that a harbor may have.
most: 10
# What the operator runs with, which is mounted from the node: Python, and kopf with a client of Kubernetes.
python: /usr
packages: /opt/kopf
