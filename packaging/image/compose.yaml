# Three masters, each with a node. docs/containers.md says how to start them.
#
# The addresses are fixed, because masters cannot find each other if all of them get new ones at once.
x-master: &master
  image: localhost/xebec:VERSION
  privileged: true
  restart: unless-stopped
  stop_grace_period: 60s
  environment:
    XEBEC_TOKEN: ${XEBEC_TOKEN:?choose a token, such as the output of openssl rand -hex 16}

services:
  master-1:
    <<: *master
    container_name: xebec-1
    hostname: master-1
    command: [server]
    ports: ["127.0.0.1:6443:6443"]
    volumes: ["master-1:/var/lib/xebec"]
    networks: {cluster: {ipv4_address: 172.29.64.11}}
  master-2:
    <<: *master
    container_name: xebec-2
    hostname: master-2
    command: [server, "--join=https://172.29.64.11:6443", "--write-kubeconfig-server=https://127.0.0.1:6444"]
    ports: ["127.0.0.1:6444:6443"]
    volumes: ["master-2:/var/lib/xebec"]
    networks: {cluster: {ipv4_address: 172.29.64.12}}
  master-3:
    <<: *master
    container_name: xebec-3
    hostname: master-3
    command: [server, "--join=https://172.29.64.11:6443", "--write-kubeconfig-server=https://127.0.0.1:6445"]
    ports: ["127.0.0.1:6445:6443"]
    volumes: ["master-3:/var/lib/xebec"]
    networks: {cluster: {ipv4_address: 172.29.64.13}}

networks:
  cluster:
    ipam:
      config: [{subnet: 172.29.64.0/24}]

volumes:
  master-1:
  master-2:
  master-3:
