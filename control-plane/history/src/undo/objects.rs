//! Reads the cluster's current objects for an undo. They are read with the API server's own permissions instead of the user's, so their
//! content is never included in a response.

use std::collections::HashSet;
use std::sync::{Arc, OnceLock};

use api_client::{Client, User, Verb, escape};
use api_machinery::{Kind, ObjectExt, Status, parse_stored};
use api_server::Host;
use bytes::Bytes;
use serde_json::Value;

use super::kinds::service_addresses;
use crate::journal::Entry;

/// Returns the API path of an object, or of its collection if `name` is empty.
pub(super) fn path(api_version: &str, resource: &str, namespace: &str, name: &str) -> String {
    let root = if api_version.contains('/') { "apis" } else { "api" };
    let namespace = if namespace.is_empty() { String::new() } else { format!("/namespaces/{namespace}") };
    let path = format!("/{root}/{api_version}{namespace}/{resource}/{}", escape(name));
    path.trim_end_matches('/').to_owned()
}

fn is_of(kind: &Kind, entry: &Entry) -> bool {
    (&*kind.group, &*kind.plural) == entry.change.group_resource()
}

pub(super) struct Objects<'a> {
    host: &'a dyn Host,
    pub client: Client,
    addresses: OnceLock<HashSet<String>>,
}

impl<'a> Objects<'a> {
    pub fn new(host: &'a dyn Host) -> Self {
        Self { host, client: Client::new(host.backend(), User::api_server()), addresses: OnceLock::new() }
    }

    async fn get_at(&self, path: String) -> Result<Option<Value>, Status> {
        match self.client.raw(Verb::Get, path, "", Bytes::new()).await {
            Ok(json) => Ok(parse_stored(&json)),
            Err(status) if status.code == 404 => Ok(None),
            Err(status) => Err(status),
        }
    }

    /// Reads the object that currently exists under the resource, namespace and name of the journal entry, if there is one.
    pub async fn get(&self, entry: &Entry) -> Result<Option<Value>, Status> {
        let change = &entry.change;
        self.get_at(path(&entry.api_version, &change.resource, &change.namespace, &change.name)).await
    }

    pub fn kind(&self, entry: &Entry) -> Option<Arc<Kind>> {
        self.host.find_kind(&|kind| is_of(kind, entry))
    }

    pub fn serves_version(&self, entry: &Entry) -> bool {
        let version = entry.api_version.rsplit('/').next().unwrap_or_default();
        self.host.find_kind(&|kind| is_of(kind, entry) && kind.serves(version)).is_some()
    }

    /// Returns the UID of the existing object that has the kind and name in an owner reference. Returns `None` if there is no such object,
    /// or if it is being deleted.
    pub async fn owner_uid(&self, reference: &Value, namespace: &str) -> Result<Option<String>, Status> {
        let group = reference.api_version().rsplit_once('/').map_or("", |(group, _)| group);
        let kind =
            self.host.find_kind(&|kind| kind.is_stored() && kind.group == group && kind.kind == reference.kind());
        let Some((kind, version)) = kind.as_ref().and_then(|kind| Some((kind, kind.versions.first()?))) else {
            return Ok(None);
        };
        let namespace = if kind.namespaced { namespace } else { "" };
        let owner =
            self.get_at(path(&kind.api_version(version), &kind.plural, namespace, reference.text(&["name"]))).await?;
        Ok(owner.filter(|owner| !owner.is_being_deleted()).map(|owner| owner.uid().to_owned()))
    }

    /// Returns the IP addresses and node ports that Services hold. They are read at the first call, and cached for the rest of the request.
    pub fn taken_addresses(&self) -> &HashSet<String> {
        self.addresses.get_or_init(|| {
            let mut taken = HashSet::new();
            self.host.reader().visit("", "services", None, &mut |service| taken.extend(service_addresses(service)));
            taken
        })
    }
}
