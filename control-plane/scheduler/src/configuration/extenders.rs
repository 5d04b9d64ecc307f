//! Validates the `extenders` section of the scheduler's configuration file.
//!
//! Upstream: `validateExtenders` in `pkg/scheduler/apis/config/validation`.

use std::collections::HashSet;
use std::time::Duration;

use api_machinery::{FieldError, FieldPath};
use component_helpers::parse_duration;
use corev1_helpers::is_extended_resource_name;
use serde::Deserialize;
use webhook_client::{ExtenderClient, ExtenderTls};

use crate::extenders::{Extender, Verbs};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct ExtenderDocument {
    url_prefix: String,
    filter_verb: String,
    preempt_verb: String,
    prioritize_verb: String,
    bind_verb: String,
    weight: i64,
    #[serde(rename = "enableHTTPS")]
    enable_https: bool,
    tls_config: ExtenderTls,
    http_timeout: Option<String>,
    node_cache_capable: bool,
    managed_resources: Vec<ManagedResource>,
    ignorable: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct ManagedResource {
    name: String,
    ignored_by_scheduler: bool,
}

/// Returns the names of the resources that the extenders manage with `ignoredByScheduler` set. The NodeResourcesFit plugin does not check
/// these resources.
pub fn ignored_resources(documents: &[ExtenderDocument]) -> Vec<String> {
    let resources = documents.iter().flat_map(|document| &document.managed_resources);
    let ignored = resources.filter(|resource| resource.ignored_by_scheduler);
    ignored.map(|resource| resource.name.clone()).collect()
}

/// Validates the configured extenders and returns them in the order in which they are called.
pub fn read(documents: &[ExtenderDocument], errors: &mut Vec<FieldError>) -> Vec<Extender> {
    let list = FieldPath::root("extenders");
    let binders = documents.iter().filter(|document| !document.bind_verb.is_empty()).count();
    if binders > 1 {
        let found = format!("found {binders} extenders implementing bind");
        errors.push(FieldError::invalid(&list, found, "only one extender can implement bind"));
    }
    let (mut extenders, mut managed) = (Vec::new(), HashSet::new());
    for (at, document) in documents.iter().enumerate() {
        let path = list.index(at);
        let resources = path.child("managedResources");
        for (at, ManagedResource { name, .. }) in document.managed_resources.iter().enumerate() {
            let why = if !is_extended_resource_name(name) {
                "must be an extended resource such as example.com/gpu"
            } else if !managed.insert(name) {
                "duplicate extender managed resource name"
            } else {
                continue;
            };
            errors.push(FieldError::invalid(&resources.index(at).child("name"), name.as_str(), why));
        }
        extenders.extend(extender(document, &path, errors));
    }
    extenders.sort_by_key(|extender| extender.is_ignorable);
    extenders
}

fn extender(document: &ExtenderDocument, path: &FieldPath<'_>, errors: &mut Vec<FieldError>) -> Option<Extender> {
    if !document.prioritize_verb.is_empty() && document.weight <= 0 {
        let why = "must have a positive weight applied to it";
        errors.push(FieldError::invalid(&path.child("weight"), document.weight, why));
    }
    if !document.preempt_verb.is_empty() && !document.node_cache_capable {
        let why = "needs nodeCacheCapable: true, because this scheduler sends only the uids of victims";
        errors.push(FieldError::forbidden(&path.child("preemptVerb"), why));
    }
    let text = document.http_timeout.as_deref().unwrap_or("0s");
    let timeout = parse_duration(text).ok().and_then(|timeout| Duration::try_from(timeout).ok());
    if timeout.is_none() {
        let why = "expected a duration such as 30s";
        errors.push(FieldError::invalid(&path.child("httpTimeout"), text, why));
    }
    let timeout = timeout.filter(|timeout| !timeout.is_zero()).unwrap_or(DEFAULT_TIMEOUT);
    let client = ExtenderClient::new(&document.url_prefix, document.enable_https, &document.tls_config, timeout);
    let client = client.map_err(|error| errors.push(FieldError::forbidden(path, error.to_string())));
    let verb = |verb: &String| Some(verb.clone()).filter(|verb| !verb.is_empty());
    Some(Extender {
        name: document.url_prefix.clone(),
        client: client.ok()?,
        verbs: Verbs {
            filter: verb(&document.filter_verb),
            prioritize: verb(&document.prioritize_verb),
            preempt: verb(&document.preempt_verb),
            bind: verb(&document.bind_verb),
        },
        weight: document.weight,
        has_node_cache: document.node_cache_capable,
        managed_resources: document.managed_resources.iter().map(|resource| resource.name.clone()).collect(),
        is_ignorable: document.ignorable,
    })
}
