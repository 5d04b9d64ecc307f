//! Reads the cluster's current objects for an undo. They are read with the API server's own permissions instead of the user's, so their
//! content is never included in a response.

use std::collections::HashSet;
use std::sync::{Arc, OnceLock};

use api_client::{Client, User, Verb, escape};
use api_machinery::{Kind, LabelSelector, ObjectExt, Status, parse_stored};
use api_server::Host;
use bytes::Bytes;
use serde_json::Value;

use super::kinds::service_addresses;
use super::loss::Claims;
use crate::journal::{CLAIMS, Entry};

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
    claim_owners: OnceLock<HashSet<String>>,
}

impl<'a> Objects<'a> {
    pub fn new(host: &'a dyn Host) -> Self {
        Self {
            host,
            client: Client::new(host.backend(), User::api_server()),
            addresses: OnceLock::new(),
            claim_owners: OnceLock::new(),
        }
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

    fn kind_of(&self, reference: &Value) -> Option<Arc<Kind>> {
        let group = reference.api_version().rsplit_once('/').map_or("", |(group, _)| group);
        self.host.find_kind(&|kind| kind.is_stored() && kind.group == group && kind.kind == reference.kind())
    }

    /// Returns the object that an owner reference names, from the watch cache.
    fn owner(&self, reference: &Value, namespace: &str) -> Option<Arc<Value>> {
        let kind = self.kind_of(reference)?;
        let namespace = if kind.namespaced { namespace } else { "" };
        let owner = self.host.reader().get(&kind.group, &kind.plural, namespace, reference.text(&["name"]));
        owner.filter(|owner| owner.uid() == reference.text(&["uid"]))
    }

    /// Returns the UIDs of the objects whose deletion would also delete a claim, which may be older than its owner if it was adopted. The
    /// owners of a pod do not count, because the claim of an ephemeral volume is meant to go with its pod.
    fn find_claim_owners(&self) -> HashSet<String> {
        let references_of = |object: &Value| {
            let references = object.owner_references().iter();
            Vec::from_iter(references.map(|reference| (reference.clone(), object.namespace().to_owned())))
        };
        let mut unvisited = Vec::new();
        self.host.reader().visit(CLAIMS.0, CLAIMS.1, None, &mut |claim| unvisited.extend(references_of(claim)));
        let mut owners = HashSet::new();
        while let Some((reference, namespace)) = unvisited.pop() {
            if owners.insert(reference.text(&["uid"]).to_owned())
                && reference.kind() != "Pod"
                && let Some(owner) = self.owner(&reference, &namespace)
            {
                unvisited.extend(references_of(&owner));
            }
        }
        owners
    }

    /// Returns the UID of the existing object that has the kind and name in an owner reference. Returns `None` if there is no such object,
    /// or if it is being deleted.
    pub async fn owner_uid(&self, reference: &Value, namespace: &str) -> Result<Option<String>, Status> {
        let kind = self.kind_of(reference);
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

impl Claims for Objects<'_> {
    fn is_owner(&self, uid: &str) -> bool {
        self.claim_owners.get_or_init(|| self.find_claim_owners()).contains(uid)
    }

    fn is_alive(&self, reference: &Value, namespace: &str) -> bool {
        self.owner(reference, namespace).is_some_and(|owner| !owner.is_being_deleted())
    }

    fn names(&self, namespace: &str) -> Vec<String> {
        self.host.reader().names(CLAIMS.0, CLAIMS.1, namespace, &LabelSelector::everything())
    }
}
