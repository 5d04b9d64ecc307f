//! A connectivity check: it deploys a web server on every node with a Service in front, and checks that pods of all nodes reach each other.

use std::time::Duration;

use anyhow::{Result, ensure};
use testbed::{Kubectl, contains, eventually};

/// The timeout for each condition that the connectivity check waits for. It is long enough for a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// The manifest of a web server on every node, with a Service in front.
pub const WEB: &str = r#"
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: xebec-example:1
        command: [sh, -c, 'mkdir -p /tmp/www; echo "on $NODE" > /tmp/www/index.html; exec httpd -f -p 8080 -h /tmp/www']
        env: [{name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
        readinessProbe: {httpGet: {path: /, port: 8080}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
"#;

/// Checks that the pods of all these nodes reach each other through the Service, and that logs and exec reach every node.
pub fn across_nodes(kubectl: &Kubectl, nodes: &[&str]) -> Result<()> {
    kubectl.run("rollout status daemonset/web --timeout=90s")?;
    let list = kubectl.run("get pods -l app=web -o jsonpath={range.items[*]}{.metadata.name}{\"\\n\"}{end}")?;
    let pods: Vec<&str> = list.lines().collect();
    ensure!(pods.len() == nodes.len(), "{list}");
    for pod in pods {
        eventually("all nodes answer", WAIT_TIMEOUT, || {
            let requests = format!("for i in $(seq {}); do timeout 10 wget -q -O - http://web; done", 5 * nodes.len());
            let answers = kubectl.run(&format!("exec {pod} -- sh -ec '{requests}'"))?;
            let mut nodes = nodes.iter();
            nodes.try_for_each(|node| contains(&answers, &format!("on {node}")))
        })?;
        kubectl.run(&format!("logs {pod}"))?;
    }
    Ok(())
}
