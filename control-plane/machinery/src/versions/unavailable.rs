//! Finds the fields of stored objects that would stop working after a change of the cluster's version or feature gates.

use features::{Features, Gate, KubernetesVersion};
use serde_json::Value;

use super::disabled::REJECTED;
use super::paths::FieldPaths;
use crate::Quantity;
use crate::kind::Kind;
use crate::meta::ObjectExt;
use crate::schema::{Definition, DefinitionForm, Schema, Type, TypeId};

/// The fields that only the API server or a reporting component sets, each as the name of its type and its own name. Removing them from an
/// object loses nothing that a user wrote.
const REPORTS: [(&str, &str); 3] = [
    ("CSINode", "status"),
    ("HorizontalPodAutoscalerCondition", "observedGeneration"),
    ("NodeSystemInfo", "runningInUserNamespace"),
];

/// The default values that a feature sets in every object of a type. Each entry holds the type, the field, and the value as JSON. Each of
/// these values selects the same behavior as if the feature did not exist.
const DEFAULTS: [(&str, &str, &str); 2] = [
    ("CSIDriverSpec", "preventPodSchedulingIfMissing", "false"),
    ("RollingUpdateStatefulSetStrategy", "maxUnavailable", "1"),
];

/// The values that need a feature gate although their field has none. Each entry holds the type, the field, and the value.
const GATED_VALUES: [(&str, &str, &str, Gate); 2] = [
    ("PodSecurityContext", "seLinuxChangePolicy", "MountOption", Gate::SELinuxMount),
    ("StatefulSetUpdateStrategy", "type", "Recreate", Gate::StatefulSetRecreateStrategy),
];

/// The calls of CEL functions that not all versions have, each with the first version that has it.
const CEL_CALLS: [(&str, KubernetesVersion); 2] =
    [(".includes(", KubernetesVersion::V1_37), (".isMask(", KubernetesVersion::V1_38)];
const GROUPS_WITH_CEL: [&str; 3] = ["admissionregistration.k8s.io", "apiextensions.k8s.io", "resource.k8s.io"];
/// The suffixes by which a field's path shows that the field holds a CEL expression.
const CEL_FIELDS: [&str; 3] = [".expression", "Expression", ".rule"];

/// Returns the paths of the object's fields that would not work under `features`. A field does not work if that Kubernetes version lacks
/// the field or its value, or if the field's feature gate is off. The result omits fields that only the system sets, and default values
/// that a feature sets in every object. [`Kind::is_served`] checks whether the kind itself is served.
pub fn unavailable(kind: &Kind, object: &Value, features: Features) -> Vec<String> {
    search(kind, object, features).found
}

/// Returns the paths of the object's fields that restrict a pod in a way that Xebec lacks, and that the API therefore rejects.
pub fn unenforced(kind: &Kind, object: &Value) -> Vec<String> {
    let with_them = REJECTED.into_iter().fold(Features::NEWEST, |features, gate| features.with(gate, true));
    Change::of(kind, object, with_them, Features::NEWEST).lost_fields
}

/// The effect that a change of the cluster's Kubernetes version or feature gates has on one object.
pub struct Change {
    /// The paths of the object's fields that are available before the change of the Kubernetes version or feature gates, and are
    /// [`unavailable`] after it.
    pub lost_fields: Vec<String>,
    /// The sysctls of the object's pod or pod template. The API accepts them in every Kubernetes version, but the set of safe sysctls
    /// depends on the version.
    pub sysctls: Vec<String>,
}

impl Change {
    pub fn of(kind: &Kind, object: &Value, from: Features, to: Features) -> Self {
        let Search { found: mut lost_fields, sysctls, .. } = search(kind, object, to);
        if !lost_fields.is_empty() {
            // An object keeps such a value while its gate is off, and a lower version would misread or reject it.
            let of_values = [Gate::StatefulSetRecreateStrategy, Gate::DRAFractionalCapacityRange].into_iter();
            let from = of_values.fold(from, |from, gate| from.with(gate, gate.default_in(from.version())));
            let before = unavailable(kind, object, from);
            lost_fields.retain(|path| !before.contains(path));
        }
        Self { lost_fields, sysctls }
    }
}

fn search(kind: &Kind, object: &Value, features: Features) -> Search {
    let (schema, is_pod) = (Schema::of(features.version()), kind.kind == "Pod");
    let mut search = Search { schema, features, is_pod, found: Vec::new(), sysctls: Vec::new() };
    let (group, version) = match object.api_version() {
        "" => (&*kind.group, kind.versions.first().map_or("", |v| &**v)),
        stated => stated.split_once('/').unwrap_or(("", stated)),
    };
    let root = search.schema.kind(group, version, &kind.kind);
    if let Some(root) = root.filter(|_| !kind.is_custom()) {
        search.value(Type::Struct(root), object, "");
    }
    // The revision of a StatefulSet or DaemonSet is a patch with its pod template, which is stored in `spec` as it does in a PodTemplate.
    if (group, &*kind.kind) == ("apps", "ControllerRevision")
        && let Some(spec) = object.field(&["data", "spec"])
        && let Some(template) = search.schema.kind("", "v1", "PodTemplate")
    {
        search.value(Type::Struct(template), spec, "data.spec");
    }
    if (group, &*kind.kind) == ("autoscaling", "HorizontalPodAutoscaler")
        && object.number(&["spec", "minReplicas"]) == Some(0)
        && !features.enabled(Gate::HPAScaleToZero)
    {
        search.found.push("spec.minReplicas".to_owned());
    }
    for (call, since) in CEL_CALLS {
        if !features.since(since) && GROUPS_WITH_CEL.contains(&group) {
            calls_of(call, object, "", &mut search.found);
        }
    }
    search
}

/// Adds to `found` the field paths of the CEL expressions in `value` that contain the text `call`. White space in the expressions is
/// ignored.
fn calls_of(call: &str, value: &Value, path: &str, found: &mut Vec<String>) {
    match value {
        Value::String(text)
            if CEL_FIELDS.iter().any(|end| path.ends_with(end))
                && text.replace(char::is_whitespace, "").contains(call) =>
        {
            found.push(path.trim_start_matches('.').to_owned());
        }
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                calls_of(call, item, &format!("{path}[{index}]"), found);
            }
        }
        Value::Object(members) => {
            for (name, member) in members {
                calls_of(call, member, &format!("{path}.{name}"), found);
            }
        }
        _ => {}
    }
}

struct Search {
    schema: &'static Schema,
    features: Features,
    is_pod: bool,
    found: Vec<String>,
    sysctls: Vec<String>,
}

impl Search {
    fn value(&mut self, ty: Type, value: &Value, path: &str) {
        let schema = self.schema;
        match (ty, value) {
            _ if schema.element_definition(ty).is_none() => {}
            (Type::List(list), Value::Array(items)) => {
                for (index, item) in items.iter().enumerate() {
                    self.value(schema.list(list).item, item, &format!("{path}[{index}]"));
                }
            }
            (Type::Map(map), Value::Object(entries)) => {
                for (key, entry) in entries {
                    self.value(schema.map(map).value, entry, &format!("{path}[{key}]"));
                }
            }
            (Type::Struct(id), Value::Object(members)) if schema.definition(id).form == DefinitionForm::Struct => {
                for (name, member) in members.iter().filter(|(_, member)| !member.is_null()) {
                    let path = format!("{path}.{name}");
                    self.field(id, name, member, path.trim_start_matches('.'));
                }
            }
            _ => {}
        }
    }

    fn field(&mut self, holder: TypeId, name: &str, value: &Value, path: &str) {
        let definition = self.schema.definition(holder);
        let place = (definition.short_name(), name, value.as_str().unwrap_or_default());
        if let ("Sysctl", "name", sysctl) = place {
            self.sysctls.push(sysctl.to_owned());
        }
        if gate_of_value(place).is_some_and(|gate| !self.features.enabled(gate)) {
            self.found.push(path.to_owned());
            return;
        }
        match definition.field(name) {
            Some(field) if field.gate.is_none_or(|gate| self.features.enabled(gate)) => {
                self.value(field.ty, value, path);
            }
            None if !is_in_any_version(holder, name) => {}
            _ if is_implied(definition.short_name(), name, value) => {}
            // Only pods get and lose this default. A template would keep it, while each ReplicaSet that is made from it would not.
            _ if self.is_pod && place == ("HTTPGetAction", "protocol", "HTTP1") => {}
            _ => self.found.push(path.to_owned()),
        }
    }
}

/// Returns the feature gate that the value of a field needs, if any. `place` is the type, the field, and the value.
fn gate_of_value(place: (&str, &str, &str)) -> Option<Gate> {
    if let ("CapacityRequestPolicyRange", _, amount) = place {
        let is_fractional = Quantity::parse(amount).is_ok_and(|amount| amount.milli_value() % 1000 != 0);
        return is_fractional.then_some(Gate::DRAFractionalCapacityRange);
    }
    GATED_VALUES.iter().find_map(|(holder, name, value, gate)| (place == (holder, name, value)).then_some(*gate))
}

fn is_in_any_version(holder: TypeId, name: &str) -> bool {
    let mut schemas = KubernetesVersion::SUPPORTED.into_iter().map(Schema::of);
    schemas.any(|schema| schema.definition(holder).field(name).is_some())
}

fn is_implied(holder: &str, name: &str, value: &Value) -> bool {
    REPORTS.contains(&(holder, name)) || DEFAULTS.contains(&(holder, name, &value.to_string()))
}

/// The fields that stored objects of one type may still hold after the cluster's Kubernetes version was lowered. Kubernetes components set
/// them under the later version, and the current version does not know them.
#[derive(Debug, Default)]
pub struct StaleFields(FieldPaths<()>);

impl StaleFields {
    pub fn new(id: TypeId, version: KubernetesVersion) -> Self {
        let select = |definition: &Definition| -> Vec<_> {
            let stale = REPORTS
                .iter()
                .filter(|(holder, name)| *holder == definition.short_name() && definition.field(name).is_none());
            stale.map(|(_, name)| (*name, ())).collect()
        };
        Self(FieldPaths::new(Schema::of(version), id, &select))
    }

    /// Removes from a stored object the fields of a later Kubernetes version that were left in it when the cluster's version was lowered.
    /// Otherwise a patch of the object would be rejected for unknown fields.
    pub fn remove_from(&self, object: &mut Value) {
        self.0.remove(object, &|()| true);
    }
}
