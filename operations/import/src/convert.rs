//! Converts each key of the source datastore for Xebec's store.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use api_machinery::{Kind, KindTable, ObjectExt, ObjectMutExt, STORAGE_ROOT, parse_stored};
use bytes::Bytes;
use serde_json::Value;

use crate::survey::count;
use crate::{EncryptionConfig, EncryptionError, Survey, versions};

/// The first path segments, below the source cluster's object prefix such as `/registry/`, of the keys that hold the old control plane's
/// internal bookkeeping instead of objects to import.
const INTERNAL: [&str; 8] = [
    "ranges",
    "masterleases",
    "peerserverleases",
    "health",
    "leasecandidates",
    "storageversions",
    "storageversionmigrations",
    "compact_rev_key",
];
/// The prefixes of the internal keys that kube-apiserver, k3s and RKE2 keep outside of the object prefix.
const INTERNAL_OUTSIDE: [&str; 4] = ["compact_rev_key", "/bootstrap/", "k3s/", "rke2/"];
/// The finalizers that only the k3s server would remove.
const K3S_FINALIZERS: [&str; 4] = [
    "wrangler.cattle.io/node",
    "wrangler.cattle.io/managed-etcd-controller",
    "wrangler.cattle.io/managed-etcd-snapshots-controller",
    "wrangler.cattle.io/on-helm-chart-remove",
];
/// The annotation that names the controller in charge of a HelmChart.
const HELM_MANAGER: &str = "helmcharts.cattle.io/managed-by";

/// Why a value cannot be imported.
#[derive(Debug, thiserror::Error)]
pub enum ConvertError {
    #[error(transparent)]
    Encryption(#[from] EncryptionError),
    #[error("it is neither protobuf nor JSON: if the old cluster stores CBOR, turn that off and rewrite the objects")]
    Encoding,
    #[error("it is stored as {0}")]
    Version(String),
    #[error("it is damaged ({0}): replace or delete it in the old cluster")]
    Damaged(String),
}

/// Converts the keys and values of the old cluster's datastore for import into Xebec's store. The keys may come in any order. It keeps only
/// a few objects in memory.
pub struct Converter {
    prefix: String,
    encryption: EncryptionConfig,
    table: KindTable,
    /// The built-in kinds, keyed by their storage path below kube-apiserver's `--etcd-prefix`, such as `services/specs`.
    kinds: HashMap<String, Arc<Kind>>,
    /// The store keys and values that allocate the node ports and IPAddresses of the converted Services. The IPAddresses that the source
    /// cluster already has (from 1.33 on) are tracked in `addresses`, and are removed from this map at the end.
    allocations: BTreeMap<Bytes, Bytes>,
    addresses: HashSet<Bytes>,
    /// The LoadBalancer Services whose conversion is deferred to the end of the import. Only then is it known which Services, identified by
    /// namespace and name, k3s' ServiceLB has served.
    load_balancers: Vec<(Bytes, Value)>,
    served_by_k3s: HashSet<(String, String)>,
    survey: Survey,
}

impl Converter {
    /// Creates a converter. `prefix` is kube-apiserver's `--etcd-prefix`.
    pub fn new(prefix: &str, encryption: EncryptionConfig) -> Self {
        let table = KindTable::all();
        let kinds = table.iter().filter_map(|kind| {
            let below = kind.storage_prefix.as_ref()?.get(STORAGE_ROOT.len() + 1..)?;
            Some((below.to_owned(), kind.clone()))
        });
        Self {
            prefix: format!("/{prefix}/").replace("//", "/"),
            encryption,
            kinds: kinds.collect(),
            table,
            allocations: BTreeMap::new(),
            addresses: HashSet::new(),
            load_balancers: Vec::new(),
            served_by_k3s: HashSet::new(),
            survey: Survey::default(),
        }
    }

    /// Returns the key and the plain value for Xebec's store, or `None` if the entry is left out or is returned later by [`Self::finish`].
    pub fn convert(&mut self, key: &[u8], value: &[u8]) -> Result<Option<(Bytes, Bytes)>, ConvertError> {
        let text = String::from_utf8_lossy(key);
        let Some(path) = text.strip_prefix(&self.prefix) else {
            if !INTERNAL_OUTSIDE.iter().any(|start| text.starts_with(start)) {
                let top = segments(&text, 1 + usize::from(text.starts_with('/')));
                count(&mut self.survey.unsupported, &format!("keys that begin with {top:?}"));
            }
            return Ok(None);
        };
        let (first, two) = (segments(path, 1), segments(path, 2));
        let kind = self.kinds.get(first).or(self.kinds.get(two)).cloned();
        let resource = match (&kind, two.split_once('/')) {
            _ if first == "events" => {
                count(&mut self.survey.left_out, "Events");
                return Ok(None);
            }
            _ if INTERNAL.contains(&first) => {
                // A range that cannot be read is asked for later.
                let plain = self.encryption.decrypt(key, value).unwrap_or_default();
                self.survey.sources.note_range(path, plain.as_deref().unwrap_or(value));
                return Ok(None);
            }
            (Some(kind), _) => kind.plural.to_string(),
            (None, Some((group, plural))) if group.contains('.') => format!("{plural}.{group}"),
            (None, _) => {
                count(&mut self.survey.unsupported, first);
                return Ok(None);
            }
        };
        let plain = self.encryption.decrypt(key, value)?;
        if plain.is_some() && resource != "secrets" {
            self.survey.no_longer_encrypted.insert(resource.clone());
        }
        let value = plain.as_deref().unwrap_or(value);
        let key = Bytes::from(format!("{STORAGE_ROOT}/{path}"));
        let object = match kind.as_ref().map(|kind| versions::built_in(kind, value)) {
            Some(Err(ConvertError::Version(version))) => {
                count(&mut self.survey.unsupported, &format!("{resource} that are stored as {version}"));
                return Ok(None);
            }
            Some(object) => object?,
            None => parse_stored(value).ok_or(ConvertError::Encoding)?,
        };
        if object.name().is_empty() {
            return Err(ConvertError::Damaged("it has no name".into()));
        }
        if let Some(kind) = kind {
            if let Some(field) = api_machinery::versions::unenforced(&kind, &object).first() {
                count(&mut self.survey.unsupported, &format!("{resource} with the alpha field {field}"));
                return Ok(None);
            }
            self.survey.note_kind(&kind);
        }
        Ok(self.admit(&resource, &key, object).map(|value| (key, value)))
    }

    fn admit(&mut self, resource: &str, key: &Bytes, mut object: Value) -> Option<Bytes> {
        if let Some(what) = self.obsolete(resource, &object) {
            count(&mut self.survey.left_out, what);
            return None;
        }
        match resource {
            "services" => self.allocations.extend(api_server::allocations_of(&object)),
            "daemonsets" => {
                let label =
                    |name: &str| object.label(&format!("svccontroller.k3s.cattle.io/{name}")).map(str::to_owned);
                self.served_by_k3s.extend(label("svcnamespace").zip(label("svcname")));
            }
            "helmcharts.helm.cattle.io" if object.annotation(HELM_MANAGER) == Some("helm-controller") => {
                object.set(&["metadata", "annotations", HELM_MANAGER], "xebec");
            }
            "ipaddresses" => drop(self.addresses.insert(key.clone())),
            _ => {}
        }
        if remove_finalizers(&mut object, &K3S_FINALIZERS) {
            count(&mut self.survey.left_out, &format!("finalizers of k3s on {resource}"));
        }
        self.survey.note(resource, &object);
        if resource == "services" && object.text(&["spec", "type"]) == "LoadBalancer" {
            self.load_balancers.push((key.clone(), object));
            return None;
        }
        Some(encode(&object))
    }

    /// Recognizes an object that describes the source cluster's API servers and that nothing would ever delete after the import. Returns
    /// the name of the category of such an object, or `None` for any other object.
    fn obsolete(&self, resource: &str, object: &Value) -> Option<&'static str> {
        match resource {
            "leases" => object.label("apiserver.kubernetes.io/identity").map(|_| "Leases of the old API servers"),
            "apiservices" => {
                let is_local = object.label("kube-aggregator.kubernetes.io/automanaged") == Some("onstart");
                let served = self.table.versions(object.text(&["spec", "group"]));
                let is_gone = is_local && !served.contains(&object.text(&["spec", "version"]));
                is_gone.then_some("APIServices of alpha and beta versions")
            }
            _ => None,
        }
    }

    /// Ends the conversion. Returns the remaining keys and values to store, which are the allocations of Service addresses and ports, and
    /// the LoadBalancer Services. Also returns the counts and findings about the source cluster.
    pub fn finish(mut self) -> (BTreeMap<Bytes, Bytes>, Survey) {
        self.allocations.retain(|key, _| !self.addresses.contains(key));
        for (key, mut service) in self.load_balancers {
            let name = (service.namespace().to_owned(), service.name().to_owned());
            // Xebec leaves a Service that has addresses to whoever gave them.
            if self.served_by_k3s.contains(&name) {
                service.remove_field(&["status", "loadBalancer", "ingress"]);
                remove_finalizers(&mut service, &["service.kubernetes.io/load-balancer-cleanup"]);
                count(&mut self.survey.left_out, "addresses of ServiceLB, which Xebec gives again");
            }
            self.allocations.insert(key, encode(&service));
        }
        (self.allocations, self.survey)
    }
}

fn encode(object: &Value) -> Bytes {
    serde_json::to_vec(object).expect("a value is JSON").into()
}

/// Removes the finalizers with these names from an object, and returns whether it had any.
fn remove_finalizers(object: &mut Value, names: &[&str]) -> bool {
    if !object.finalizers().any(|name| names.contains(&name)) {
        return false;
    }
    let others = object.finalizers().filter(|name| !names.contains(name));
    let others: Vec<Value> = others.map(Value::from).collect();
    if others.is_empty() {
        drop(object.remove_field(&["metadata", "finalizers"]))
    } else {
        object.set(&["metadata", "finalizers"], others)
    }
    true
}

/// Returns the first `number` slash-separated segments of a key.
fn segments(key: &str, number: usize) -> &str {
    key.match_indices('/').nth(number - 1).map_or(key, |(at, _)| &key[..at])
}
