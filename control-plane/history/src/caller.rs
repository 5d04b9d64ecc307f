//! Represents a request to the history API, and decides which journal entries its user may see.
//!
//! The API server has authorized only the request's URL. A request can also return entries about namespaces or resources that the URL does
//! not name, so each entry is authorized separately.

use std::collections::HashMap;

use api_machinery::{ObjectExt, Status};
use api_server::{ExtensionRequest, Host};
use auth::RequestInfo;

use crate::api::{CHANGES, GROUP, Query};
use crate::journal::{Entry, SECRETS};

/// The maximum number of authorization decisions that are cached while one request to the history API is handled.
const DECISIONS_LIMIT: usize = 4096;

pub(crate) fn namespace_uid(host: &dyn Host, name: &str) -> Option<String> {
    Some(host.reader().get("", "namespaces", "", name)?.uid().to_owned())
}

/// Builds the attributes of a request for authorization. `resource` may have a subresource after a slash.
fn request_info(verb: &'static str, (group, resource): (&str, &str), namespace: &str, name: &str) -> RequestInfo {
    let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
    RequestInfo {
        verb,
        is_resource: true,
        group: group.to_owned(),
        version: "*".to_owned(),
        resource: resource.to_owned(),
        subresource: subresource.to_owned(),
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        ..RequestInfo::default()
    }
}

pub(crate) struct Caller<'a> {
    pub host: &'a dyn Host,
    pub request: &'a ExtensionRequest<'a>,
    pub query: Query,
    decisions: HashMap<String, bool>,
}

impl<'a> Caller<'a> {
    pub async fn new(host: &'a dyn Host, request: &'a ExtensionRequest<'a>) -> Result<Self, Status> {
        let query = Query::parse(request.query)?;
        // The cache then knows which namespace has a name now.
        host.reader().get_latest("", "namespaces", "", "").await?;
        Ok(Self { host, request, query, decisions: HashMap::new() })
    }

    pub async fn may(&self, verb: &'static str, resource: (&str, &str), namespace: &str, name: &str) -> bool {
        let info = request_info(verb, resource, namespace, name);
        self.host.allows(self.request, &info).await
    }

    /// Records a `get` of the Secret in the audit log, as if the caller had read it through the core API. This is needed because audit
    /// policies do not know the routes of the history API.
    pub fn audit_secret(&self, namespace: &str, name: &str) {
        let info = RequestInfo { version: "v1".to_owned(), ..request_info("get", SECRETS, namespace, name) };
        let path = format!("/api/v1/namespaces/{namespace}/secrets/{name}");
        self.host.audit_read(self.request, &path, &info);
    }

    /// Fails with 403 Forbidden unless the caller may perform `verb` on `resource` of the history API group in `namespace`.
    pub async fn require(&self, verb: &'static str, resource: &str, namespace: &str) -> Result<(), Status> {
        if self.may(verb, (GROUP, resource), namespace, "").await {
            return Ok(());
        }
        let place = match namespace {
            "" => "at the cluster scope".to_owned(),
            _ => format!("in the namespace {namespace:?}"),
        };
        let why = format!(
            "User {:?} cannot {verb} resource {resource:?} in API group {GROUP:?} {place}",
            self.request.user.name
        );
        Err(Status::forbidden(GROUP, resource, "", why))
    }

    /// Returns the namespace whose RoleBindings authorize access to a journal entry. Returns an empty string, which means the cluster
    /// scope, if the entry's namespace has been deleted, even if a new namespace has the same name.
    pub fn authority<'e>(&self, entry: &'e Entry) -> &'e str {
        match namespace_uid(self.host, entry.scope()) {
            Some(uid) if uid == entry.namespace_uid => entry.scope(),
            _ => "",
        }
    }

    /// Returns whether the user may list the change history that contains this entry. That does not imply permission to read the entry's
    /// object.
    pub async fn may_list(&mut self, entry: &Entry) -> bool {
        self.remembered("list", (GROUP, CHANGES), self.authority(entry), "").await
    }

    pub async fn sees(&mut self, entry: &Entry) -> bool {
        let (namespace, resource) = (self.authority(entry), entry.change.group_resource());
        self.may_list(entry).await
            && (self.remembered("get", resource, namespace, "").await
                || self.remembered("get", resource, namespace, &entry.change.name).await)
    }

    /// Returns those of the journal's `entries` that the calling user is authorized to see.
    pub async fn visible(&mut self, entries: Vec<Entry>) -> Vec<Entry> {
        let mut visible = Vec::new();
        for entry in entries {
            if self.sees(&entry).await {
                visible.push(entry);
            }
        }
        visible
    }

    async fn remembered(&mut self, verb: &'static str, resource: (&str, &str), namespace: &str, name: &str) -> bool {
        let key = [verb, resource.0, resource.1, namespace, name].join("/");
        if let Some(decision) = self.decisions.get(&key) {
            return *decision;
        }
        let decision = self.may(verb, resource, namespace, name).await;
        if self.decisions.len() == DECISIONS_LIMIT {
            self.decisions.clear();
        }
        self.decisions.insert(key, decision);
        decision
    }
}
