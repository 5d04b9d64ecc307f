//! Tests that a HorizontalPodAutoscaler scales a Deployment to zero and back, based on an external metric from an adapter that runs on a
//! separate host. Needs root.

use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{Cluster, Kubectl, Network, Process, eventually};

const TIMEOUT: Duration = Duration::from_secs(120);

/// A fake metrics adapter that serves the content of a file as the value of every external metric.
const ADAPTER: &str = r#"
import http.server, json, ssl, sys
certificate, key, length = sys.argv[1:]
VERSION = "external.metrics.k8s.io/v1beta1"

class Adapter(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        answer = {"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": VERSION, "resources": []}
        if "/namespaces/" in self.path:
            metric = {"metricName": "queue", "timestamp": "2026-01-01T00:00:00Z", "value": open(length).read()}
            answer = {"kind": "ExternalMetricValueList", "apiVersion": VERSION, "metadata": {}, "items": [metric]}
        body = json.dumps(answer).encode()
        self.send_response(200 if VERSION in self.path else 404)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(certificate, key)
server = http.server.ThreadingHTTPServer(("0.0.0.0", 8443), Adapter)
server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
server.serve_forever()
"#;

const OBJECTS: &str = r#"
apiVersion: v1
kind: Service
metadata: {name: adapter}
spec: {ports: [{port: 443}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: adapter, labels: {kubernetes.io/service-name: adapter}}
addressType: IPv4
ports: [{name: "", port: 8443}]
endpoints: [{addresses: [ADDRESS]}]
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1beta1.external.metrics.k8s.io}
spec:
  group: external.metrics.k8s.io
  version: v1beta1
  groupPriorityMinimum: 100
  versionPriority: 100
  insecureSkipTLSVerify: true
  service: {namespace: default, name: adapter}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: worker}
spec:
  selector: {matchLabels: {app: worker}}
  template:
    metadata: {labels: {app: worker}}
    spec: {containers: [{name: c, image: i}]}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: worker}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: worker}
  minReplicas: 0
  maxReplicas: 5
  behavior: {scaleDown: {stabilizationWindowSeconds: 0}}
  metrics:
  - {type: External, external: {metric: {name: queue}, target: {type: AverageValue, averageValue: "10"}}}
"#;

/// Waits until `expected` matches three values, separated by spaces: the Deployment's replicas, the autoscaler's observed generation, and
/// the status of its condition `ScaledToZero`.
fn shows(kubectl: &Kubectl, expected: &str) -> Result<()> {
    eventually(expected, TIMEOUT, || {
        let replicas = kubectl.run("get deployment worker -o jsonpath={.spec.replicas}")?;
        let status = kubectl.run(r#"get hpa worker -o 'jsonpath={.status.observedGeneration} {.status.conditions[?(@.type=="ScaledToZero")].status}'"#)?;
        ensure!(
            format!("{replicas} {status}") == expected,
            "{replicas} replicas\n{}",
            kubectl.run("get hpa worker -o yaml")?
        );
        Ok(())
    })
}

#[test]
fn an_autoscaler_scales_to_zero_and_back() -> Result<()> {
    let cluster = Cluster::control_plane_and(&["--horizontal-pod-autoscaler-sync-period=1s"])?;
    let kubectl = cluster.kubectl()?;
    let network = Network::new()?;
    let host = network.host(2)?;
    let [certificate, key, length, log] =
        ["adapter.crt", "adapter.key", "length", "adapter.log"].map(|name| cluster.data_dir().join(name));
    let pair = rcgen::generate_simple_self_signed(vec!["adapter.default.svc".into()])?;
    std::fs::write(&certificate, pair.cert.pem())?;
    std::fs::write(&key, pair.signing_key.serialize_pem())?;
    std::fs::write(&length, "0")?;
    let mut command = host.command("python3");
    command.args(["-c", ADAPTER]).args([&certificate, &key, &length]);
    let _adapter = Process::start(&mut command, &log)?;
    kubectl.run_with("apply -f -", &OBJECTS.replace("ADDRESS", &host.address.to_string()))?;

    shows(&kubectl, "0 1 True")?;
    std::fs::write(&length, "25")?;
    shows(&kubectl, "3 1 False")
}
