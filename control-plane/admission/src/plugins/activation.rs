//! Builds the variables that CEL expressions see in the admission of a write (their activation): the old and the new object in the API
//! version that the rule matched, the request, the namespace and the authorizer. Variables that no expression reads are not built.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/plugin/cel/activation.go`.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use api_machinery::ObjectExt;
use auth::{AccessQuery, Authorization, UserInfo};
use cel::{AccessRequest, Activation, Authorizer, Decision, ResourceTarget, Target};
use serde_json::{Value, json};
use validation::UsedVariables;

use super::versioned_attributes::VersionedAttributes;
use crate::interfaces::{Attributes, GroupVersionKind, ResourceMapping};

static NULL: Value = Value::Null;

/// The data of one write from which the CEL variables for a webhook's match conditions or for an admission policy are built.
pub(super) struct ActivationSource<'w> {
    write: &'w Attributes,
    mapping: &'w ResourceMapping,
    object: Cow<'w, Value>,
    old: &'w Value,
    request: OnceLock<Value>,
    namespace: Option<Arc<Value>>,
    namespace_object: OnceLock<Value>,
    authorizer: CelAuthorizer<'w>,
}

impl<'w> ActivationSource<'w> {
    pub fn new(authorization: &'w Authorization, write: &'w Attributes, versioned: &'w VersionedAttributes) -> Self {
        Self {
            write,
            mapping: &versioned.mapping,
            object: Cow::Borrowed(versioned.object(write).unwrap_or(&NULL)),
            old: versioned.old(write).unwrap_or(&NULL),
            request: OnceLock::new(),
            namespace: None,
            namespace_object: OnceLock::new(),
            authorizer: CelAuthorizer { authorization, user: &write.user },
        }
    }

    /// Adds the Namespace object of the write, for the CEL expressions that may read it. As in Kubernetes, match conditions cannot read it.
    pub fn within(self, namespace: Option<Arc<Value>>) -> Self {
        Self { namespace, ..self }
    }

    /// Returns the new object of the admission request, or null if the request has no new object.
    pub fn object(&self) -> &Value {
        &self.object
    }

    /// Replaces the value that CEL expressions see as the variable `object`.
    pub fn set_object(&mut self, object: Value) {
        self.object = Cow::Owned(object);
    }

    /// Builds the CEL activation, with only the variables that `reads` names.
    pub fn activation<'v>(&'v self, reads: UsedVariables, params: Option<&'v Value>) -> Activation<'v> {
        let mut activation = Activation::new()
            .json("object", &self.object, None)
            .json("oldObject", self.old, None)
            .json("params", params.unwrap_or(&NULL), None);
        if reads.request {
            let request = self.request.get_or_init(|| request(self.write, self.mapping));
            activation = activation.json("request", request, None);
        }
        if reads.namespace {
            let known = || self.namespace.as_deref().map_or(Value::Null, namespace_object);
            let known = self.namespace_object.get_or_init(known);
            activation = activation.json("namespaceObject", known, None);
        }
        if reads.authorizer {
            activation = activation.authorizer(&self.authorizer, target(self.write));
        }
        activation
    }
}

/// Builds the CEL variable `request`, which is an AdmissionReview's request without its objects.
fn request(write: &Attributes, mapping: &ResourceMapping) -> Value {
    let kind = |kind: &GroupVersionKind| json!({"group": &*kind.group, "version": &*kind.version, "kind": &*kind.kind});
    let resource =
        |group: &str, version: &str, resource: &str| json!({"group": group, "version": version, "resource": resource});
    let mut request = json!({
        "kind": kind(&mapping.kind),
        "resource": resource(&mapping.group, &mapping.version, &mapping.resource),
        "requestKind": kind(&write.kind),
        "requestResource": resource(&write.group, &write.version, &write.resource),
        "operation": write.operation.as_str(),
        "userInfo": user(&write.user),
        "dryRun": write.dry_run,
        "options": write.options.to_json(),
    });
    let texts = [
        ("subResource", &write.subresource),
        ("requestSubResource", &write.subresource),
        ("name", &write.name),
        ("namespace", &write.namespace),
    ];
    for (field, text) in texts.into_iter().filter(|(_, text)| !text.is_empty()) {
        request[field] = json!(text);
    }
    request
}

fn user(user: &UserInfo) -> Value {
    let mut value = json!({});
    for (field, text) in [("username", &user.name), ("uid", &user.uid)] {
        if !text.is_empty() {
            value[field] = json!(text);
        }
    }
    if !user.groups.is_empty() {
        value["groups"] = json!(user.groups);
    }
    if !user.extra.is_empty() {
        value["extra"] = json!(user.extra);
    }
    value
}

/// Returns the fields of a Namespace that CEL expressions may read.
fn namespace_object(namespace: &Value) -> Value {
    const HIDDEN: [&str; 3] = ["managedFields", "ownerReferences", "selfLink"];
    let mut known = json!({});
    for field in ["metadata", "spec", "status"] {
        if let Some(part) = namespace.field(&[field]) {
            known[field] = part.clone();
        }
    }
    if let Some(metadata) = known.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.retain(|field, _| !HIDDEN.contains(&field.as_str()));
    }
    known
}

/// Returns the resource and the object that the write addresses. The CEL variable `authorizer.requestResource` checks permissions on them.
fn target(write: &Attributes) -> ResourceTarget {
    ResourceTarget {
        group: write.group.clone(),
        resource: write.resource.clone(),
        subresource: write.subresource.clone(),
        namespace: write.namespace.clone(),
        name: write.name.clone(),
        ..ResourceTarget::default()
    }
}

/// Implements the CEL `authorizer`, which checks the permissions of the request's user or of a service account.
struct CelAuthorizer<'w> {
    authorization: &'w Authorization,
    user: &'w UserInfo,
}

impl Authorizer for CelAuthorizer<'_> {
    fn authorize(&self, question: &AccessRequest<'_>) -> Decision {
        let account = question.service_account.map(|(namespace, name)| UserInfo {
            name: format!("system:serviceaccount:{namespace}:{name}"),
            groups: vec!["system:serviceaccounts".to_owned(), format!("system:serviceaccounts:{namespace}")],
            ..UserInfo::default()
        });
        let query = match question.target {
            Target::Path(path) => AccessQuery { verb: question.verb, path, ..AccessQuery::default() },
            Target::Resource(target) => AccessQuery {
                verb: question.verb,
                is_resource: true,
                group: &target.group,
                version: "*",
                resource: &target.resource,
                subresource: &target.subresource,
                namespace: &target.namespace,
                name: &target.name,
                field_selector: &target.field_selector,
                label_selector: &target.label_selector,
                ..AccessQuery::default()
            },
        };
        let user = account.as_ref().unwrap_or(self.user);
        let decision = self.authorization.decide(user, &query);
        Decision { allowed: decision.is_allowed(), reason: decision.reason, error: None }
    }
}
