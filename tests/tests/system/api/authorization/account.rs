//! Sends requests as test accounts: an admin impersonates users whose groups are their permissions.
//!
//! Each permission is a group of its own: `get:pods/status` is bound to a role with just that verb on just that resource, in the whole
//! cluster; `get:pods/status@a` is the same in the namespace `a`. An account is a list of permissions.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use http::{Method, Request};
use kube::Client;
use kube::client::Body;
use serde_json::{Value, json};
use tests::{messages_of, over_websocket};

use super::routes::{NAMESPACES, Part};

/// How long a test waits for a response. It is long enough for a busy machine with two cores.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// A response with any status code.
#[derive(Debug)]
pub struct Reply {
    pub code: u16,
    pub text: String,
}

impl Reply {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_default()
    }

    /// Returns whether the response shows that the authorizer denied `verb` on the resource or subresource `part`.
    pub fn denies(&self, verb: &str, part: &Part) -> bool {
        let words = format!("cannot {verb} resource \\\"{}\\\" in API group", part.path());
        self.code == 403 && self.text.contains(&words)
    }

    /// Returns the response's body as JSON.
    ///
    /// # Errors
    ///
    /// Fails if the response's status is not 2xx.
    pub fn ok(self) -> Result<Value> {
        ensure!((200..300).contains(&self.code), "{}: {}", self.code, self.text);
        Ok(self.json())
    }
}

/// The identity with which a request is sent.
#[derive(Clone, Debug, Default)]
pub struct Account {
    user: String,
    groups: Vec<String>,
    token: Option<String>,
}

impl Account {
    pub fn named(user: &str, groups: &[&str]) -> Self {
        Self { user: user.to_owned(), groups: groups.iter().map(ToString::to_string).collect(), token: None }
    }

    /// Creates an account with these permissions and no others.
    pub fn with(permissions: impl IntoIterator<Item = String>) -> Self {
        Self { user: "somebody".to_owned(), groups: permissions.into_iter().collect(), token: None }
    }

    pub fn bearer(token: String) -> Self {
        Self { token: Some(token), ..Self::default() }
    }
}

/// Returns the `Accept` header for the response format `form`.
fn accepted(form: &str) -> &'static str {
    match form {
        "protobuf" => "application/vnd.kubernetes.protobuf,application/json",
        "metadata" => "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1",
        "table" => "application/json;as=Table;g=meta.k8s.io;v=v1",
        _ => "application/json",
    }
}

pub struct Api(Client);

impl Api {
    pub fn new(client: Client) -> Self {
        Self(client)
    }

    /// Sends a request as the admin.
    pub async fn admin(&self, method: &str, path: &str, body: Value) -> Result<Reply> {
        self.ask(&Account::default(), method, path, body).await
    }

    /// Sends a request as `account`. `method` is the HTTP method, optionally followed by a space and the patch type (`PATCH apply`) or, for
    /// a read, the response format (`GET protobuf`).
    pub async fn ask(&self, account: &Account, method: &str, path: &str, body: Value) -> Result<Reply> {
        let (method, form) = method.split_once(' ').unwrap_or((method, "merge"));
        let content = match (method, form) {
            ("PATCH", "apply") => "application/apply-patch+yaml".to_owned(),
            ("PATCH", form) => format!("application/{form}-patch+json"),
            _ => "application/json".to_owned(),
        };
        let mut request = Request::builder()
            .method(Method::from_bytes(method.as_bytes())?)
            .uri(path)
            .header("content-type", content)
            .header("accept", accepted(form));
        if form == "websocket" {
            request = over_websocket(request);
        }
        if !account.user.is_empty() {
            request = request.header("impersonate-user", &account.user);
        }
        if let Some(token) = &account.token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        for group in &account.groups {
            request = request.header("impersonate-group", group);
        }
        let body = match body {
            Value::Null => Vec::new(),
            body => body.to_string().into_bytes(),
        };
        let what = || format!("{method} {path}");
        let request = request.body(Body::from(body))?;
        let whole = async {
            let response = self.0.send(request).await?;
            let (code, bytes) = match response.status().as_u16() {
                101 => (200, messages_of(response).await?.concat()),
                code => (code, response.into_body().collect_bytes().await?.to_vec()),
            };
            let text = String::from_utf8_lossy(&bytes).into_owned();
            anyhow::Ok(Reply { code, text })
        };
        let response = tokio::time::timeout(WAIT_TIMEOUT, whole).await;
        response.with_context(what)?.with_context(what)
    }

    /// Creates a ClusterRole for each of `verbs` on the resource or subresource `part`. Each role is bound to one group for the whole
    /// cluster, and to another group for the first test namespace.
    pub async fn grant(&self, part: &Part, verbs: &[&str]) -> Result<()> {
        const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
        for verb in verbs {
            let permission = part.permission(verb);
            let name = permission.replace('/', ":");
            let role = json!({
                "metadata": {"name": name},
                "rules": [{"apiGroups": [part.group], "resources": [part.path()], "verbs": [verb]}],
            });
            let path = format!("{RBAC}/clusterroles");
            self.admin("POST", &path, role).await?.ok()?;
            let binding = |group: &str| {
                json!({
                    "metadata": {"name": name},
                    "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": name},
                    "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "Group", "name": group}],
                })
            };
            let path = format!("{RBAC}/clusterrolebindings");
            self.admin("POST", &path, binding(&permission)).await?.ok()?;
            let namespace = NAMESPACES[0];
            let path = format!("{RBAC}/namespaces/{namespace}/rolebindings");
            let group = format!("{permission}@{namespace}");
            self.admin("POST", &path, binding(&group)).await?.ok()?;
        }
        Ok(())
    }
}
