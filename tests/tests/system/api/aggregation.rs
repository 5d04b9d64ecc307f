//! Tests an aggregated API as kubectl and the controllers see it. The aggregated server is a program on a host of its own, behind a Service
//! without a selector. Needs root.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tests::{Background, Cluster, Host, Kubectl, Network, Process, contains, eventually};

/// The timeout for one step on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const SERVER: &str = include_str!("aggregation/server.py");
const CLIENT_CA: &str = "get configmap -n kube-system extension-apiserver-authentication \
                         -o 'jsonpath={.data.requestheader-client-ca-file}'";

/// Starts the aggregated API server with the client CA that it must trust. Returns its process and its serving certificate.
fn serve(host: &Host, directory: &Path, client_ca: &str) -> Result<(Process, String)> {
    let pair = rcgen::generate_simple_self_signed(vec!["things.default.svc".into()])?;
    let file = |name: &str| directory.join(name);
    std::fs::write(file("things.crt"), pair.cert.pem())?;
    std::fs::write(file("things.key"), pair.signing_key.serialize_pem())?;
    std::fs::write(file("front-proxy-ca.crt"), client_ca)?;
    let mut command = host.command("python3");
    command.args(["-c", SERVER]);
    command.args(["things.crt", "things.key", "front-proxy-ca.crt"].map(file));
    let process = Process::start(&mut command, &file("things.log"))?;
    Ok((process, pair.cert.pem()))
}

fn registration(host: &Host, certificate: &str) -> String {
    let (address, bundle) = (host.address, STANDARD.encode(certificate));
    format!(
        r#"
apiVersion: v1
kind: Service
metadata: {{name: things}}
spec: {{ports: [{{port: 443}}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {{name: things-1, labels: {{kubernetes.io/service-name: things}}}}
addressType: IPv4
ports: [{{name: "", port: 8443}}]
endpoints: [{{addresses: [{address}]}}]
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {{name: v1.things.io}}
spec:
  group: things.io
  version: v1
  groupPriorityMinimum: 1000
  versionPriority: 15
  caBundle: {bundle}
  service: {{namespace: default, name: things}}
"#
    )
}

fn thing(name: &str, owner: &str) -> String {
    format!("{{apiVersion: things.io/v1, kind: Thing, metadata: {{name: {name}, ownerReferences: [{owner}]}}}}")
}

#[test]
fn objects_of_an_aggregated_api_behave_like_built_in_objects() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = cluster.kubectl()?;
    let network = Network::new()?;
    let host = network.host(2)?;
    let client_ca = kubectl.run(CLIENT_CA)?;
    let (server, certificate) = serve(&host, cluster.data_dir(), &client_ca)?;
    let printed = kubectl.run_with("apply -f -", &registration(&host, &certificate))?;
    ensure!(!printed.contains("no effect"), "{printed}");
    kubectl.run("wait apiservice/v1.things.io --for=condition=Available --timeout=60s")?;

    eventually("discovery has the things", WAIT_TIMEOUT, || contains(&kubectl.run("api-resources")?, "things.io/v1"))?;
    let create = "create --validate=false -f -";
    kubectl.run_with(create, &thing("first", ""))?;
    contains(&kubectl.run("get things")?, "first")?;
    contains(&kubectl.run("get thing first -o jsonpath={.madeBy}")?, "kubernetes-admin")?;
    let mut watch = Background::start(&mut kubectl.command("get things --watch -o name"))?;
    watch.says("first", WAIT_TIMEOUT)?;
    kubectl.run_with(create, &thing("second", ""))?;
    watch.says("second", WAIT_TIMEOUT)?;
    contains(&shouted(&kubectl)?, "HELLO")?;
    // A request that is not authorized here is not forwarded.
    let refused = kubectl.fail("get things --as=jane", "")?;
    contains(&refused, "cannot list resource \"things\"")?;

    controllers_look_after_them(&kubectl, create)?;

    server.kill()?;
    kubectl.run("wait apiservice/v1.things.io --for=condition=Available=false --timeout=60s")?;
    contains(&kubectl.run("get apiservice v1.things.io")?, "FailedDiscoveryCheck")?;
    let refused = kubectl.fail("get --raw /apis/things.io/v1/things", "")?;
    contains(&refused, "currently unable to handle the request")?;
    kubectl.run("get pods")?;
    Ok(())
}

/// Opens an upgraded connection to the aggregated server through `kubectl proxy`, sends `hello`, and returns the server's response.
fn shouted(kubectl: &Kubectl) -> Result<String> {
    let mut proxy = Background::start(&mut kubectl.command("proxy --port=0"))?;
    proxy.says("Starting to serve on ", WAIT_TIMEOUT)?;
    let printed = proxy.so_far().join("\n");
    let address = printed.trim().rsplit(' ').next().unwrap_or_default();
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    let path = "/apis/things.io/v1/namespaces/default/things/first/shout";
    let asked = "Host: localhost\r\nConnection: Upgrade\r\nUpgrade: shout\r\n\r\n";
    stream.write_all(format!("GET {path} HTTP/1.1\r\n{asked}").as_bytes())?;
    // The proxy loses what is said before the other side has agreed.
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        head.extend(byte);
    }
    contains(&String::from_utf8_lossy(&head), "101 Switching Protocols")?;
    stream.write_all(b"hello\n")?;
    let mut response = [0; 5];
    stream.read_exact(&mut response)?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}

/// Checks that the aggregated API's objects are garbage-collected with their owner, and deleted with their namespace.
fn controllers_look_after_them(kubectl: &Kubectl, create: &str) -> Result<()> {
    kubectl.run("create configmap owner")?;
    let uid = kubectl.run("get configmap owner -o jsonpath={.metadata.uid}")?;
    let owner = format!("{{apiVersion: v1, kind: ConfigMap, name: owner, uid: {uid}}}");
    kubectl.run_with(create, &thing("owned", &owner))?;
    kubectl.run("delete configmap owner")?;
    eventually("the owned thing is gone", WAIT_TIMEOUT, || {
        let things = kubectl.run("get things -o name")?;
        ensure!(!things.contains("owned") && things.contains("first"), "{things}");
        Ok(())
    })?;
    kubectl.run("create namespace passing")?;
    kubectl.run_with(&format!("{create} -n passing"), &thing("within", ""))?;
    kubectl.run("delete namespace passing --timeout=60s")?;
    let things = kubectl.run("get things -A -o name")?;
    ensure!(!things.contains("within"), "{things}");
    Ok(())
}
