//! Tests the connections that the API server proxies for clients: `pods/proxy`, `services/proxy` and `nodes/proxy` reach a server on a
//! separate host, and never the API server's own machine. Needs root.

use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::Request;
use kube::Client;
use serde_json::{Value, json};
use tests::{Cluster, Host, Network, Process, contains, eventually, eventually_async};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const PODS: &str = "/api/v1/namespaces/default/pods";
const SERVICES: &str = "/api/v1/namespaces/default/services";

/// A test server that echoes every request, with and without TLS.
const SERVER: &str = r#"
import http.server, json, ssl, sys, threading
class Echo(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def answer(self):
        length = int(self.headers.get("content-length", 0))
        if self.headers.get("transfer-encoding") == "chunked":
            asked = b""
            while size := int(self.rfile.readline(), 16):
                asked += self.rfile.read(size); self.rfile.readline()
            self.rfile.readline()
        else:
            asked = self.rfile.read(length)
        headers = {name.lower(): value for name, value in self.headers.items()}
        tls = isinstance(self.connection, ssl.SSLSocket)
        text = json.dumps({"method": self.command, "path": self.path, "headers": headers, "tls": tls, "body": asked.decode()}).encode()
        if page := self.path.startswith("/page"):
            text = b'<a href="/there">there</a>'
        moved = self.path.startswith("/moved")
        self.send_response(302 if moved else 200)
        if moved:
            self.send_header("location", "/there")
        if page:
            self.send_header("content-type", "text/html; charset=utf-8")
        self.send_header("content-length", str(len(text)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(text)
    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = do_HEAD = do_OPTIONS = answer
    def log_message(self, *_): pass
def serve(port, context):
    server = http.server.ThreadingHTTPServer(("0.0.0.0", port), Echo)
    if context:
        server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever).start()
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(sys.argv[1], sys.argv[2])
serve(8080, None)
serve(8443, context)
"#;

/// Starts the echo server with a certificate that nobody trusts.
fn serve(host: &Host, directory: &Path) -> Result<Process> {
    let pair = rcgen::generate_simple_self_signed(vec!["nobody.example".into()])?;
    let (certificate, key) = (directory.join("web.crt"), directory.join("web.key"));
    std::fs::write(&certificate, pair.cert.pem())?;
    std::fs::write(&key, pair.signing_key.serialize_pem())?;
    let mut command = host.command("python3");
    command.args(["-c", SERVER]).arg(certificate).arg(key);
    Process::start(&mut command, &directory.join("web.log"))
}

struct Caller(Client);

impl Caller {
    async fn call(&self, request: http::request::Builder, body: &str) -> Result<Value> {
        let text = self.0.request_text(request.body(body.into())?).await?;
        serde_json::from_str(&text).with_context(|| text.clone())
    }

    async fn get(&self, path: &str) -> Result<Value> {
        self.call(Request::get(path), "").await
    }

    async fn create(&self, path: &str, object: Value) -> Result<Value> {
        let request = Request::post(path).header("content-type", "application/json");
        self.call(request, &object.to_string()).await
    }

    async fn set_status(&self, path: &str, status: Value) -> Result<Value> {
        let request = Request::patch(format!("{path}/status"));
        let request = request.header("content-type", "application/merge-patch+json");
        let patch = json!({"status": status});
        self.call(request, &patch.to_string()).await
    }

    /// Requests `path`, which must be rejected, and returns the rejection's code and message.
    async fn refused(&self, path: &str) -> Result<(u16, String)> {
        match self.get(path).await {
            Ok(response) => anyhow::bail!("{path}: {response}"),
            Err(error) => match error.downcast::<kube::Error>()? {
                kube::Error::Api(status) => Ok((status.code, status.message.clone())),
                other => Err(other.into()),
            },
        }
    }
}

async fn objects(caller: &Caller, address: &str) -> Result<()> {
    let spec = json!({"nodeName": "far", "containers": [{"name": "c", "image": "i"}]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec});
    eventually_async("the service account is there", WAIT_TIMEOUT, async || caller.create(PODS, pod.clone()).await)
        .await?;
    let status = json!({"podIP": address, "podIPs": [{"ip": address}]});
    caller.set_status(&format!("{PODS}/p"), status).await?;
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "far"}});
    caller.create("/api/v1/nodes", node).await?;
    let addresses = json!({"addresses": [{"type": "InternalIP", "address": address}]});
    caller.set_status("/api/v1/nodes/far", addresses).await?;
    for (name, target) in [("s", json!({"kind": "Pod", "namespace": "default", "name": "p"})), ("foreign", Value::Null)]
    {
        let ports = json!([{"name": "web", "port": 80}, {"name": "tls", "port": 443}]);
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
            "spec": {"ports": ports}});
        caller.create(SERVICES, service).await?;
        let ports = json!([{"name": "web", "port": 8080}, {"name": "tls", "port": 8443}]);
        let addresses = json!([{"ip": address, "targetRef": target}]);
        let endpoints = json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": {"name": name},
            "subsets": [{"addresses": addresses, "ports": ports}]});
        let path = "/api/v1/namespaces/default/endpoints";
        caller.create(path, endpoints).await?;
    }
    Ok(())
}

#[tokio::test]
async fn proxy_subresources_reach_other_machines_without_forwarding_the_callers_credentials() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let network = Network::new()?;
    let host = network.host(2)?;
    let _web = serve(&host, cluster.data_dir())?;
    let caller = Caller(cluster.client().await?);
    let address = host.address.to_string();
    objects(&caller, &address).await?;

    // The client would wait for minutes after a rejection that says that it may come back.
    eventually("the server listens", WAIT_TIMEOUT, || Ok(TcpStream::connect((host.address, 8443))?))?;
    let plain = format!("{PODS}/p:8080/proxy");
    let response = caller.get(&format!("{plain}/a%20b/?c=d")).await?;
    ensure!(response["path"] == "/a%20b/?c=d", "{response}");
    ensure!(response["tls"] == false, "{response}");
    for (path, tls) in [
        (format!("{PODS}/https:p:8443/proxy/x"), true),
        (format!("{SERVICES}/s:web/proxy/x"), false),
        (format!("{SERVICES}/https:s:443/proxy/x"), true),
        ("/api/v1/nodes/far:8080/proxy/x".into(), false),
        ("/api/v1/nodes/https:far:8443/proxy/x".into(), true),
    ] {
        for method in ["GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"] {
            let request = Request::builder().method(method).uri(&path);
            let response = caller.call(request, "body").await.with_context(|| path.clone())?;
            ensure!(response["method"] == method && response["path"] == "/x", "{path}: {response}");
            ensure!(response["tls"] == tls && response["body"] == "body", "{path}: {response}");
        }
    }
    secrets_stay(&caller, &plain).await?;
    redirects(&caller, &plain).await?;
    let foreign = format!("get --raw {SERVICES}/foreign:web/proxy/");
    let refused = cluster.kubectl()?.fail(&foreign, "")?;
    contains(&refused, "no endpoints available for service")?;
    Ok(())
}

async fn secrets_stay(caller: &Caller, plain: &str) -> Result<()> {
    let token = URL_SAFE_NO_PAD.encode("a-token");
    let offered = format!("v5.channel.k8s.io, base64url.bearer.authorization.k8s.io.{token}");
    let request = Request::get(format!("{plain}/"))
        .header("sec-websocket-protocol", offered)
        .header("x-remote-user", "jane")
        .header("cookie", "a=b");
    let response = caller.call(request, "").await?;
    let headers = &response["headers"];
    let offered = &headers["sec-websocket-protocol"];
    ensure!(*offered == "v5.channel.k8s.io", "{headers}");
    ensure!(headers["cookie"] == "a=b", "{headers}");
    ensure!(headers.get("x-remote-user").is_none(), "{headers}");
    ensure!(headers["x-forwarded-uri"] == format!("{plain}/"), "{headers}");
    Ok(())
}

async fn redirects(caller: &Caller, plain: &str) -> Result<()> {
    for (path, code, expect) in [("?a=b", 301, "/?a=b"), ("/moved", 302, "/there")] {
        let request = Request::get(format!("{plain}{path}"));
        let response = caller.0.send(request.body(Vec::new().into())?).await?;
        let location = response.headers().get("location").context("Location")?;
        ensure!(response.status() == code, "{}", response.status());
        ensure!(location.to_str()? == format!("{plain}{expect}"), "{location:?}");
    }
    let page = Request::get(format!("{plain}/page")).body(Vec::new())?;
    let page = caller.0.request_text(page).await?;
    ensure!(page == format!("<a href=\"{plain}/there\">there</a>"), "{page}");
    Ok(())
}

#[tokio::test]
async fn node_and_pod_proxy_reject_targets_on_the_api_servers_loopback() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let caller = Caller(cluster.client().await?);
    objects(&caller, "192.0.2.1").await?;
    let own = TcpListener::bind("127.0.0.1:0")?;
    own.set_nonblocking(true)?;
    let port = own.local_addr()?.port();
    for address in ["127.0.0.1", "::ffff:127.0.0.1", "0.0.0.0"] {
        let addresses = json!({"addresses": [{"type": "InternalIP", "address": address}]});
        caller.set_status("/api/v1/nodes/far", addresses).await?;
        let mut paths = vec![format!("/api/v1/nodes/far:{port}/proxy/"), "/api/v1/nodes/far/proxy/".into()];
        // Pods have no addresses in a foreign form.
        if !address.contains(':') {
            let status = json!({"podIP": address, "podIPs": [{"ip": address}]});
            caller.set_status(&format!("{PODS}/p"), status).await?;
            paths.push(format!("{PODS}/p:{port}/proxy/"));
            paths.push(format!("{PODS}/https:p:{port}/proxy/"));
        }
        for path in paths {
            let refused = caller.refused(&path).await?;
            ensure!(refused == (400, "address not allowed".into()), "{path}: {refused:?}");
        }
    }
    let seen = own.accept();
    ensure!(seen.is_err_and(|e| e.kind() == std::io::ErrorKind::WouldBlock), "a connection was made");
    Ok(())
}
