# A compose file as users of k3s have it: no command for agents, no host names, a DNS name in K3S_URL, and volumes at k3s' path.
x-node: &node
  image: ${IMAGE}
  privileged: true
  tmpfs: [/run, /var/run]

services:
  server:
    <<: *node
    command: server
    environment: [K3S_TOKEN=0f3c9a7e5b1d4c68, K3S_KUBECONFIG_OUTPUT=/output/kubeconfig, K3S_KUBECONFIG_MODE=666]
    volumes: ["server:/var/lib/rancher/k3s", "${TMPDIR}:/output"]
    ports: ["6443:6443"]
  agent:
    <<: *node
    environment: [K3S_TOKEN=0f3c9a7e5b1d4c68, "K3S_URL=https://server:6443"]
    volumes: ["agent:/var/lib/rancher/k3s"]

volumes:
  server:
  agent:
