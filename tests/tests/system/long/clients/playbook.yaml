# Ansible's kubernetes.core against the pod of pod.yaml. It has no modules for attach, port-forward or watch.
- hosts: localhost
  gather_facts: false
  vars:
    home: "{{ lookup('env', 'HOME') }}"
    web:
      apiVersion: apps/v1
      kind: Deployment
      metadata: {name: web, namespace: default}
      spec:
        selector: {matchLabels: {app: web}}
        template:
          metadata: {labels: {app: web}}
          spec: {containers: [{name: main, image: "xebec-example:1"}]}
  tasks:
    - kubernetes.core.k8s_exec: {namespace: default, pod: echo, command: "sh -c 'echo out; echo wrong >&2; exit 7'"}
      register: ran
      failed_when: "[ran.stdout_lines, ran.stderr_lines, ran.rc] != [['out'], ['wrong'], 7]"
    - ansible.builtin.shell: head -c 3000000 /dev/urandom >{{ home }}/sent
    - kubernetes.core.k8s_cp: {namespace: default, pod: echo, local_path: "{{ home }}/sent", remote_path: /tmp/data}
    - kubernetes.core.k8s_cp: {namespace: default, pod: echo, local_path: "{{ home }}/received", remote_path: /tmp/data, state: from_pod}
    - ansible.builtin.command: cmp {{ home }}/sent {{ home }}/received
    - kubernetes.core.k8s_log: {namespace: default, label_selectors: [app=echo], tail_lines: 1}
      register: log
      failed_when: log.log_lines[0] != "second"
    - kubernetes.core.k8s: {definition: "{{ web }}", wait: true}
    - name: The same definition changes nothing
      kubernetes.core.k8s: {definition: "{{ web }}"}
      register: again
      failed_when: again.changed or again.result.status.readyReplicas != 1
    - kubernetes.core.k8s: {definition: "{{ web }}", apply: true, server_side_apply: {field_manager: ansible, force_conflicts: true}}
    - kubernetes.core.k8s_scale: {api_version: apps/v1, kind: Deployment, namespace: default, name: web, replicas: 2, wait_timeout: 120}
    - kubernetes.core.k8s_cluster_info:
    - kubernetes.core.k8s_drain: {name: node-1, delete_options: {force: true, wait_timeout: 120}}
    - kubernetes.core.k8s_info: {kind: Pod, field_selectors: [spec.nodeName=node-1]}
      register: left
      failed_when: left.resources != []
    - kubernetes.core.k8s: {definition: "{{ web }}", state: absent, wait: true}
