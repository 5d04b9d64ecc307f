//! Declares the variables that CEL expressions can use in admission policies and in the match conditions of admission webhooks.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/plugin/cel/compile.go`.

use std::sync::Arc;

use features::KubernetesVersion;

use crate::environment::Environment;
use crate::types::{LibraryType, Type};

/// Says which optional CEL variables an admission expression may use, in addition to `object`, `oldObject`, `namespaceObject` and
/// `request`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AdmissionVariables {
    /// Whether `params` is declared, because the policy has a `paramKind`.
    pub params: bool,
    /// Whether `authorizer` and `authorizer.requestResource` are declared.
    pub authorizer: bool,
}

type Declared = (&'static str, Type<'static>);

fn object(name: &str, fields: impl IntoIterator<Item = Declared>) -> Type<'static> {
    let fields = fields.into_iter();
    Type::object(name, fields.map(|(field, kind)| (Arc::from(field), kind)))
}

fn texts<const COUNT: usize>(names: [&'static str; COUNT]) -> [Declared; COUNT] {
    names.map(|name| (name, Type::String))
}

fn request() -> Type<'static> {
    let kind = || object("kubernetes.GroupVersionKind", texts(["group", "version", "kind"]));
    let resource = || object("kubernetes.GroupVersionResource", texts(["group", "version", "resource"]));
    let groups = || Type::list(Type::String);
    let user = object(
        "kubernetes.UserInfo",
        texts(["username", "uid"])
            .into_iter()
            .chain([("groups", groups()), ("extra", Type::map(Type::String, groups()))]),
    );
    let names = ["subResource", "requestSubResource", "name", "namespace", "operation"];
    object(
        "kubernetes.AdmissionRequest",
        texts(names).into_iter().chain([
            ("kind", kind()),
            ("resource", resource()),
            ("requestKind", kind()),
            ("requestResource", resource()),
            ("userInfo", user),
            ("dryRun", Type::Bool),
            ("options", Type::Dyn),
        ]),
    )
}

/// Returns the type of `namespaceObject`, which omits fields that policies should not depend on, such as the managed fields.
fn namespace() -> Type<'static> {
    let labels = || Type::map(Type::String, Type::String);
    let names = ["name", "generateName", "namespace", "UID", "resourceVersion"];
    let metadata = texts(names).into_iter().chain([
        ("labels", labels()),
        ("annotations", labels()),
        ("creationTimestamp", Type::Timestamp),
        ("deletionTimestamp", Type::Timestamp),
        ("deletionGracePeriodSeconds", Type::Int),
        ("generation", Type::Int),
        ("finalizers", Type::list(Type::String)),
    ]);
    let condition =
        texts(["status", "type", "message", "reason"]).into_iter().chain([("lastTransitionTime", Type::Timestamp)]);
    let conditions = Type::list(object("kubernetes.NamespaceCondition", condition));
    let spec = [("finalizers", Type::list(Type::String))];
    let status = [("conditions", conditions), ("phase", Type::String)];
    object(
        "kubernetes.Namespace",
        [
            ("metadata", object("kubernetes.NamespaceMetadata", metadata)),
            ("spec", object("kubernetes.NamespaceSpec", spec)),
            ("status", object("kubernetes.NamespaceStatus", status)),
        ],
    )
}

impl Environment<'_> {
    /// Returns the CEL environment for admission expressions. Objects have the type `dyn` in it, so their fields are resolved only when an
    /// expression runs.
    pub fn admission(variables: AdmissionVariables, version: KubernetesVersion) -> Environment<'static> {
        let mut environment = Environment::new(version)
            .variable("object", Type::Dyn)
            .variable("oldObject", Type::Dyn)
            .variable("namespaceObject", namespace())
            .variable("request", request());
        if variables.params {
            environment = environment.variable("params", Type::Dyn);
        }
        if variables.authorizer {
            let resource = Type::Library(LibraryType::ResourceCheck);
            environment = environment
                .variable("authorizer", Type::Library(LibraryType::Authorizer))
                .variable("authorizer.requestResource", resource);
        }
        environment
    }
}

impl<'s> Environment<'s> {
    /// Declares the CEL variable `variables` of an admission policy. `fields` holds the names and types of the policy's variables that are
    /// defined so far.
    #[must_use]
    pub fn composed(self, fields: &[(Arc<str>, Type<'static>)]) -> Environment<'s> {
        let kind = Type::object("kubernetes.variables", fields.iter().cloned());
        self.variable("variables", kind)
    }
}

impl Type<'_> {
    /// Returns the type that other expressions see for an admission policy's variable of this type. Primitive types, durations, timestamps,
    /// lists and maps are preserved. All other types, such as those defined by a CEL library or a schema, become `dyn`.
    pub fn named_elsewhere(&self) -> Type<'static> {
        match self {
            Type::Null => Type::Null,
            Type::Bool => Type::Bool,
            Type::Int => Type::Int,
            Type::Uint => Type::Uint,
            Type::Double => Type::Double,
            Type::String => Type::String,
            Type::Bytes => Type::Bytes,
            Type::Duration => Type::Duration,
            Type::Timestamp => Type::Timestamp,
            Type::List(items) => Type::list(items.named_elsewhere()),
            Type::Map(parts) => Type::map(parts.0.named_elsewhere(), parts.1.named_elsewhere()),
            _ => Type::Dyn,
        }
    }
}
