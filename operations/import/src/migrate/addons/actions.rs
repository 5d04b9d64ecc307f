//! The steps that retire an add-on. Each can be repeated.

use std::fmt;
use std::time::Duration;

use admin::poll;
use anyhow::{Result, bail, ensure};
use api_machinery::ObjectExt;
use http::{Method, Request};
use serde_json::{Value, json};

pub const KUBE_PROXY: &str = "/apis/apps/v1/namespaces/kube-system/daemonsets/kube-proxy";
const KUBE_PROXY_PODS: &str = "/api/v1/namespaces/kube-system/pods?labelSelector=k8s-app%3Dkube-proxy";
const CLEANUP: &str = "--cleanup";
const POLL_PERIOD: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(300);

/// A client that accesses the cluster's objects by their API paths.
pub struct Api(pub kube::Client);

impl Api {
    /// Sends a request to the API, and returns the response body. Returns JSON `null` if the object does not exist.
    async fn send(&self, method: Method, path: &str, content_type: &str, body: Vec<u8>) -> Result<Value> {
        let request = Request::builder().method(method).uri(path).header("content-type", content_type);
        match self.0.request(request.body(body)?).await {
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(Value::Null),
            Err(kube::Error::Api(status)) => bail!("{}", status.message),
            response => Ok(response?),
        }
    }

    pub async fn get(&self, path: &str) -> Result<Value> {
        self.send(Method::GET, path, "application/json", Vec::new()).await
    }

    pub async fn list(&self, path: &str) -> Result<Vec<Value>> {
        Ok(self.get(path).await?.list(&["items"]).to_vec())
    }

    async fn write(&self, method: Method, path: &str, format: &str, body: &Value) -> Result<()> {
        self.send(method, path, &format!("application/{format}"), body.to_string().into()).await.map(drop)
    }
}

pub enum Action {
    Delete(String),
    /// Applies a strategic merge patch to the object at `path`.
    Patch {
        what: &'static str,
        path: &'static str,
        patch: Value,
    },
    /// Applies `object` at the API path `path` with server-side apply.
    Apply {
        what: &'static str,
        path: &'static str,
        object: Value,
    },
    StartOwnProxy,
    /// Removes kube-proxy's rules, which it leaves behind when it exits and which would route to pods that no longer exist.
    CleanUpKubeProxy,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Delete(path) => {
                let parts = Vec::from_iter(path.rsplit('/'));
                write!(f, "delete {}/{}", parts[1], parts[0])?;
                match parts[2..] {
                    [namespace, "namespaces", ..] => write!(f, " in {namespace}"),
                    _ => Ok(()),
                }
            }
            Self::Patch { what, .. } | Self::Apply { what, .. } => f.write_str(what),
            Self::StartOwnProxy => f.write_str("turn on Xebec's service proxy, and wait until it runs on every node"),
            Self::CleanUpKubeProxy => {
                f.write_str("let the DaemonSet run `kube-proxy --cleanup`, which removes its rules from every node")
            }
        }
    }
}

impl Action {
    pub async fn perform(&self, api: &Api) -> Result<()> {
        match self {
            Self::Delete(path) => {
                api.write(Method::DELETE, path, "json", &json!({"propagationPolicy": "Background"})).await
            }
            Self::Patch { path, patch, .. } => {
                api.write(Method::PATCH, path, "strategic-merge-patch+json", patch).await
            }
            Self::Apply { path, object, .. } => {
                api.write(Method::PATCH, &format!("{path}?fieldManager=xebec-migrate"), "apply-patch+yaml", object)
                    .await
            }
            Self::StartOwnProxy => start_own_proxy(api).await,
            Self::CleanUpKubeProxy => clean_up_kube_proxy(api).await,
        }
    }
}

async fn start_own_proxy(api: &Api) -> Result<()> {
    api.write(Method::POST, masters::settings::PATH, "json", &json!({"unset": ["disable-kube-proxy"]})).await?;
    for node in api.list("/api/v1/nodes").await? {
        poll::every(POLL_PERIOD, TIMEOUT, async || {
            let request = Request::get(format!("/api/v1/nodes/{}/proxy/healthz?verbose", node.name()));
            let checks = api.0.request_text(request.body(Vec::new())?).await?;
            // The tasks for the proxy's two ports exist only while it serves Services.
            ensure!(
                checks.contains("-of-proxy ok") && checks.contains("[+]proxy ok"),
                "it does not run on {}; see `xebec status`",
                node.name()
            );
            Ok(())
        })
        .await?;
    }
    Ok(())
}

async fn clean_up_kube_proxy(api: &Api) -> Result<()> {
    let pod = json!({"spec": {"containers": [{"name": "kube-proxy", "args": [CLEANUP]}]}});
    let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": "100%", "maxSurge": 0}});
    let patch = json!({"spec": {"template": pod, "updateStrategy": strategy}});
    api.write(Method::PATCH, KUBE_PROXY, "strategic-merge-patch+json", &patch).await?;
    let exit_code = |pod: &Value| {
        let status = &pod["status"]["containerStatuses"][0];
        let code = ["state", "lastState"].iter().find_map(|state| status.number(&[state, "terminated", "exitCode"]));
        code.filter(|_| pod["spec"]["containers"][0]["args"][0] == CLEANUP)
    };
    let pods = poll::every(POLL_PERIOD, TIMEOUT, async || {
        let wanted = api.get(KUBE_PROXY).await?["status"]["desiredNumberScheduled"].as_u64().unwrap_or(0);
        let pods = api.list(KUBE_PROXY_PODS).await?;
        ensure!(
            pods.len() as u64 >= wanted && pods.iter().all(|pod| exit_code(pod).is_some()),
            "some of its pods have not ended"
        );
        Ok(pods)
    });
    for pod in pods.await?.iter().filter(|pod| exit_code(pod) != Some(0)) {
        eprintln!("warning: kube-proxy may have left rules on {}; reboot that node", pod.text(&["spec", "nodeName"]));
    }
    Ok(())
}
