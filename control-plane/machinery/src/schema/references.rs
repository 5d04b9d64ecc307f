//! Finds the fields of an API type that refer to other objects by name, such as the Secret in a volume's source or a pod's service account.
//!
//! The fields are recognized in the schema table by the names of types and fields, so that a field that Kubernetes adds is found without
//! being listed here. The paths to these fields are compiled once per type, and a visit of an object then follows only those paths.

use serde_json::{Map, Value};

use super::{Definition, Field, Schema, Type, TypeId};

/// A kind of object that other objects refer to by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Referent {
    Secret,
    ConfigMap,
    ServiceAccount,
    PersistentVolumeClaim,
    ResourceClaim,
}

/// The words in a field's name that mark the field as a reference to another object, each with the kind of that object. If several words
/// match, the first in this list wins.
const FIELD_NAMES: [(&str, Referent); 6] = [
    ("secret", Referent::Secret),
    ("configMap", Referent::ConfigMap),
    ("serviceAccount", Referent::ServiceAccount),
    ("resourceClaim", Referent::ResourceClaim),
    ("persistentVolumeClaim", Referent::PersistentVolumeClaim),
    ("claim", Referent::PersistentVolumeClaim),
];
/// The names of the API types that can refer to an object of any kind. The kind is derived from the name of the field that has such a type.
const PLAIN_REFERENCES: [&str; 2] = ["LocalObjectReference", "ObjectReference"];
/// The schema types whose fields name other objects but are not treated as references to them, so that they grant no access to those
/// objects. These types only record in a pod's status what a ResourceClaim was used for, and anyone who may write the pod's status can set
/// them.
const REPORTS: [&str; 1] = ["NodeAllocatableResourceClaimStatus"];

/// The fields through which objects of one type refer by name to objects of one other kind.
#[derive(Debug)]
pub struct References(Box<[Step]>);

/// A field that holds the name of another object, or that contains such fields at a deeper level.
#[derive(Debug)]
struct Step {
    field: &'static str,
    /// If this field names another object, the sibling field that holds that object's namespace. It is `None` if there is no such field.
    namespace: Option<&'static str>,
    /// Whether the field is a map. If so, the search for references to other objects continues in each of the map's values, and the map's
    /// keys are not treated as field names.
    is_map: bool,
    /// The nested fields that hold, or lead to, the name of a referenced object, sorted by field name. Empty if this field itself holds
    /// such a name.
    below: Box<[Step]>,
}

/// A reference to another object, by name, that was found in an object.
#[derive(Clone, Copy, Debug)]
pub struct Reference<'a, 't> {
    pub name: &'a str,
    /// The namespace of the referenced object, or empty if the reference has none.
    pub namespace: &'a str,
    last_step: Option<&'t PathStep<'a, 't>>,
}

/// One step on the path from an object's root to a field that names another object. It holds a field and its value, or, if the field is a
/// list, the element that the path goes through.
#[derive(Debug)]
struct PathStep<'a, 't> {
    field: &'static str,
    value: &'a Value,
    parent: Option<&'t PathStep<'a, 't>>,
}

impl<'a> Reference<'a, '_> {
    /// Returns the fields on the path from the object's root to this reference to another object, the innermost first. Each field comes
    /// with its value, or, if it is a list, with the element that the path goes through.
    pub fn path_steps(&self) -> impl Iterator<Item = (&'static str, &'a Value)> {
        std::iter::successors(self.last_step, |last_step| last_step.parent).map(|p| (p.field, p.value))
    }
}

impl References {
    /// Finds the fields of the type `root`, at any depth, that refer by name to objects of the kind `referent`.
    pub fn new(schema: &'static Schema, root: TypeId, referent: Referent) -> Self {
        Self(steps(schema, root, "", referent, &mut Vec::new()))
    }

    /// Returns whether `chosen` accepts any reference in `object`. Stops at the first one that it accepts.
    pub fn any<'a>(&self, object: &'a Value, chosen: &mut dyn FnMut(Reference<'a, '_>) -> bool) -> bool {
        object.as_object().is_some_and(|fields| look_into(&self.0, fields, None, chosen))
    }

    /// Returns the paths of the fields that hold references, such as `spec.volumes.secret.secretName`.
    pub fn paths(&self) -> Vec<String> {
        fn add(steps: &[Step], parent: &str, paths: &mut Vec<String>) {
            for step in steps {
                let path = format!("{parent}{}", step.field);
                if step.below.is_empty() {
                    paths.push(path);
                } else {
                    add(&step.below, &format!("{path}."), paths);
                }
            }
        }
        let mut paths = Vec::new();
        add(&self.0, "", &mut paths);
        paths
    }
}

fn look_into<'a>(
    steps: &[Step],
    fields: &'a Map<String, Value>,
    last_step: Option<&PathStep<'a, '_>>,
    chosen: &mut dyn FnMut(Reference<'a, '_>) -> bool,
) -> bool {
    // A volume has two fields of the thirty that there are: the fewer are looked up among the others.
    if fields.len() < steps.len() {
        fields.iter().any(|(key, value)| {
            let found = steps.binary_search_by(|step| step.field.cmp(key));
            found.is_ok_and(|at| visit_field(&steps[at], value, fields, last_step, chosen))
        })
    } else {
        steps.iter().any(|step| {
            let value = fields.get(step.field);
            value.is_some_and(|value| visit_field(step, value, fields, last_step, chosen))
        })
    }
}

fn visit_field<'a>(
    step: &Step,
    value: &'a Value,
    beside: &'a Map<String, Value>,
    parent: Option<&PathStep<'a, '_>>,
    chosen: &mut dyn FnMut(Reference<'a, '_>) -> bool,
) -> bool {
    let mut below = |value: &'a Value| {
        let last_step = PathStep { field: step.field, value, parent };
        let fields = value.as_object();
        fields.is_some_and(|fields| look_into(&step.below, fields, Some(&last_step), chosen))
    };
    match value {
        Value::String(name) if step.below.is_empty() && !name.is_empty() => {
            let namespace = step.namespace.and_then(|field| beside.get(field)?.as_str());
            chosen(Reference { name, namespace: namespace.unwrap_or_default(), last_step: parent })
        }
        Value::Array(items) => items.iter().any(below),
        Value::Object(entries) if step.is_map => entries.values().any(below),
        _ => below(value),
    }
}

/// Finds the fields of the type `ty` that refer by name to an object of the kind `referent`, such as `secretName`, and returns the paths to
/// them as a tree of steps. `through` is the name of the parent field that contains `ty`, such as `claimRef`. `open` is the stack of types
/// being searched, which stops the search in a recursive type.
fn steps(
    schema: &'static Schema,
    ty: TypeId,
    through: &str,
    referent: Referent,
    open: &mut Vec<TypeId>,
) -> Box<[Step]> {
    if open.contains(&ty) {
        return Box::default();
    }
    open.push(ty);
    let definition = schema.definition(ty);
    let step = |field: &'static Field| {
        let below = schema
            .element_definition(field.ty)
            .map(|inner| steps(schema, inner, field.name, referent, open))
            .unwrap_or_default();
        let is_name = names(definition, through, field) == Some(referent);
        (is_name || !below.is_empty()).then(|| Step {
            field: field.name,
            namespace: definition
                .field("namespace")
                .or_else(|| definition.field("secretNamespace"))
                .map(|field| field.name),
            is_map: matches!(field.ty, Type::Map(_)),
            below,
        })
    };
    let steps = definition.fields.iter().filter_map(step).collect();
    open.pop();
    steps
}

/// Returns the kind of object that the string field `field` of `definition` refers to by name, if any. `through` is the name of the parent
/// field that contains `definition`, such as `claimRef`.
fn names(definition: &Definition, through: &str, field: &Field) -> Option<Referent> {
    let holder = definition.short_name();
    if field.ty != Type::String || REPORTS.contains(&holder) {
        return None;
    }
    let fits = |word: &str| {
        // `secretName`, `serviceAccount`; `name` of a `SecretKeySelector` or of an `ObjectReference` called `claimRef`.
        field.name.strip_suffix("Name").unwrap_or(field.name) == word
            || field.name == "name"
                && (begins_with(holder, word) || PLAIN_REFERENCES.contains(&holder) && contains(through, word))
    };
    let word = FIELD_NAMES.iter().find(|(word, _)| fits(word));
    word.map(|(_, referent)| *referent)
}

/// Returns whether the type name begins with `word`, ignoring case, and is longer than it.
fn begins_with(name: &str, word: &str) -> bool {
    name.len() > word.len() && name.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word))
}

fn contains(name: &str, word: &str) -> bool {
    name.to_ascii_lowercase().contains(&word.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::io::Read;

    use serde_json::json;

    use super::*;

    const ROOTS: [&str; 2] = ["Pod", "PersistentVolume"];

    fn references(kind: &str, referent: Referent) -> References {
        let schema = Schema::newest();
        let root = schema.kind("", "v1", kind).expect("a kind of the core");
        References::new(schema, root, referent)
    }

    #[test]
    fn fields_that_refer_to_secrets_and_other_objects_are_the_same_as_upstreams() {
        let check = |kind: &str, referent: Referent, expect: &[&str]| {
            let mut expect = expect.to_vec();
            expect.sort_unstable();
            assert_eq!(references(kind, referent).paths(), expect, "{referent:?}");
        };
        let containers = ["containers", "ephemeralContainers", "initContainers"];
        let in_containers = |fields: [&'static str; 2]| {
            let paths = containers.iter();
            paths.flat_map(move |list| fields.map(|field| format!("spec.{list}.{field}")))
        };
        let mut secrets: Vec<String> =
            in_containers(["env.valueFrom.secretKeyRef.name", "envFrom.secretRef.name"]).collect();
        secrets.push("spec.imagePullSecrets.name".into());
        let volumes = [
            "azureFile.secretName",
            "cephfs.secretRef.name",
            "cinder.secretRef.name",
            "csi.nodePublishSecretRef.name",
            "flexVolume.secretRef.name",
            "iscsi.secretRef.name",
            "projected.sources.secret.name",
            "rbd.secretRef.name",
            "scaleIO.secretRef.name",
            "secret.secretName",
            "storageos.secretRef.name",
        ];
        secrets.extend(volumes.map(|path| format!("spec.volumes.{path}")));
        let secrets: Vec<&str> = secrets.iter().map(String::as_str).collect();
        check("Pod", Referent::Secret, &secrets);
        let mut maps: Vec<String> =
            in_containers(["env.valueFrom.configMapKeyRef.name", "envFrom.configMapRef.name"]).collect();
        maps.push("spec.volumes.configMap.name".into());
        maps.push("spec.volumes.projected.sources.configMap.name".into());
        let maps: Vec<&str> = maps.iter().map(String::as_str).collect();
        check("Pod", Referent::ConfigMap, &maps);
        let accounts = ["spec.serviceAccount", "spec.serviceAccountName"];
        check("Pod", Referent::ServiceAccount, &accounts);
        let claims = ["spec.volumes.persistentVolumeClaim.claimName"];
        check("Pod", Referent::PersistentVolumeClaim, &claims);
        let claims = [
            "spec.resourceClaims.resourceClaimName",
            "status.extendedResourceClaimStatus.resourceClaimName",
            "status.resourceClaimStatuses.resourceClaimName",
        ];
        check("Pod", Referent::ResourceClaim, &claims);
        let secrets = [
            "spec.azureFile.secretName",
            "spec.cephfs.secretRef.name",
            "spec.cinder.secretRef.name",
            "spec.csi.controllerExpandSecretRef.name",
            "spec.csi.controllerPublishSecretRef.name",
            "spec.csi.nodeExpandSecretRef.name",
            "spec.csi.nodePublishSecretRef.name",
            "spec.csi.nodeStageSecretRef.name",
            "spec.flexVolume.secretRef.name",
            "spec.iscsi.secretRef.name",
            "spec.rbd.secretRef.name",
            "spec.scaleIO.secretRef.name",
            "spec.storageos.secretRef.name",
        ];
        check("PersistentVolume", Referent::Secret, &secrets);
    }

    /// The fields, as type name and field name, that do not refer to another object although their name or description suggests that they
    /// do.
    const NAME_NONE: [(&str, &str); 24] = [
        ("AzureFilePersistentVolumeSource", "secretNamespace"),
        ("CephFSPersistentVolumeSource", "secretFile"),
        ("CephFSVolumeSource", "secretFile"),
        // Names of entries in the pod's own spec, and of requests in a claim.
        ("ContainerExtendedResourceRequest", "requestName"),
        ("PodResourceClaim", "name"),
        ("PodResourceClaimStatus", "name"),
        ("ResourceClaim", "name"),
        ("ResourceClaim", "request"),
        ("ResourceRequirements", "claims"),
        ("VolumeDevice", "name"),
        // Templates: the objects that are made from them get names of their own.
        ("EphemeralVolumeSource", "volumeClaimTemplate"),
        ("PodResourceClaim", "resourceClaimTemplateName"),
        // Reports.
        ("NodeAllocatableResourceClaimStatus", "containers"),
        ("NodeAllocatableResourceClaimStatus", "resourceClaimName"),
        ("NodeAllocatableResourceClaimStatus", "resources"),
        ("PodStatus", "nodeAllocatableResourceClaimStatuses"),
        // What a claim, made from a template, asks for.
        ("PersistentVolumeClaimSpec", "storageClassName"),
        ("PersistentVolumeClaimSpec", "volumeName"),
        ("PersistentVolumeSpec", "persistentVolumeReclaimPolicy"),
        // The pod's own service account.
        ("PodSpec", "automountServiceAccountToken"),
        ("VolumeProjection", "serviceAccountToken"),
        ("EnvVarSource", "fieldRef"),
        ("PersistentVolumeClaimSpec", "volumeAttributesClassName"),
        ("SecretReference", "namespace"),
    ];

    /// Returns all fields that are reachable from the types Pod and PersistentVolume. Each is given as the name of its type, its own name
    /// and its description.
    fn fields() -> BTreeSet<(&'static str, &'static str, String)> {
        let schema = Schema::newest();
        let mut text = String::new();
        flate2::read::GzDecoder::new(&include_bytes!("../../data/descriptions.txt.gz")[..])
            .read_to_string(&mut text)
            .expect("inflates");
        let lines: Vec<&str> = crate::versions::lines_of(&text, schema.version()).collect();
        let text = lines.join("\n");
        let description = |definition: &str, field: &str| {
            let of_type = text.split_once(&format!("T {definition} "));
            let of_type = of_type.map_or("", |(_, rest)| rest);
            let of_type = of_type.split_once("\nT ").map_or(of_type, |(own, _)| own);
            let line = of_type.split_once(&format!("\nF {field} "));
            let line = line.and_then(|(_, rest)| rest.lines().next());
            line.unwrap_or_default().to_owned()
        };
        let mut open: Vec<TypeId> = ROOTS.map(|kind| schema.kind("", "v1", kind).expect(kind)).into();
        let (mut seen, mut fields) = (BTreeSet::new(), BTreeSet::new());
        while let Some(ty) = open.pop() {
            if seen.insert(ty) {
                let definition = schema.definition(ty);
                for field in &definition.fields {
                    let text = description(definition.name, field.name);
                    fields.insert((definition.short_name(), field.name, text));
                    open.extend(schema.element_definition(field.ty));
                }
            }
        }
        fields
    }

    /// Returns the fields that are traversed in the search for references to other objects, each as the name of its type and its own name.
    fn visited() -> BTreeSet<(&'static str, &'static str)> {
        fn add(ty: TypeId, steps: &[Step], all: &mut BTreeSet<(&'static str, &'static str)>) {
            let schema = Schema::newest();
            let definition = schema.definition(ty);
            for step in steps {
                all.insert((definition.short_name(), step.field));
                let field = definition.field(step.field).expect("from the schema");
                if let Some(inner) = schema.element_definition(field.ty) {
                    add(inner, &step.below, all);
                }
            }
        }
        let mut all = BTreeSet::new();
        for kind in ROOTS {
            let root = Schema::newest().kind("", "v1", kind).expect(kind);
            for (_, referent) in FIELD_NAMES {
                add(root, &references(kind, referent).0, &mut all);
            }
        }
        all
    }

    /// Returns whether a field's name or description suggests that it refers to a Secret, ConfigMap, service account or claim.
    fn says_so(name: &str, description: &str) -> bool {
        const KINDS: [&str; 5] = ["secret", "configmap", "serviceaccount", "service account", "claim"];
        const NAMING: [&str; 6] = ["name", "reference to", "references", "refers", "points", "selects"];
        let sentence = description.to_ascii_lowercase();
        let sentence = sentence.split(". ").next().unwrap_or_default();
        let name = name.to_ascii_lowercase();
        KINDS.iter().any(|kind| {
            let before = sentence.find(kind).map_or("", |at| &sentence[..at]);
            name.contains(kind) || NAMING.iter().any(|word| before.contains(word))
        })
    }

    /// Returns the fields that seem to refer to another object, going by their name or description, but that the search for references has
    /// missed. These are the `fields` that are neither in `visited` nor among the known exceptions in `NAME_NONE`. Each is formatted as
    /// `Type.field`.
    fn forgotten(
        fields: &BTreeSet<(&'static str, &'static str, String)>,
        visited: &BTreeSet<(&'static str, &'static str)>,
    ) -> Vec<String> {
        let fields = fields.iter().filter(|(holder, field, text)| {
            let known = (*holder, *field);
            says_so(field, text) && !visited.contains(&known) && !NAME_NONE.contains(&known)
        });
        fields.map(|(holder, field, _)| format!("{holder}.{field}")).collect()
    }

    #[test]
    fn the_reference_visitor_covers_every_field_that_refers_to_another_object() {
        let (mut fields, mut visited) = (fields(), visited());
        let found = forgotten(&fields, &visited);
        assert_eq!(found, [""; 0], "visit them, or list them in NAME_NONE");
        for listed in NAME_NONE {
            assert!(!visited.contains(&listed), "{listed:?} is visited");
        }
        // The search itself: a field that a visit misses, and a new one whose name says nothing.
        visited.remove(&("CSIVolumeSource", "nodePublishSecretRef"));
        let text = "vaultRef is a reference to the secret that opens the vault.";
        fields.insert(("CSIVolumeSource", "vaultRef", text.into()));
        let planted = ["CSIVolumeSource.nodePublishSecretRef", "CSIVolumeSource.vaultRef"];
        assert_eq!(forgotten(&fields, &visited), planted);
    }

    #[test]
    fn visiting_secret_references_reports_the_name_namespace_and_field_path_of_each() {
        let volume = json!({"spec": {
            "azureFile": {"secretName": "a", "secretNamespace": "n"},
            "csi": {"nodePublishSecretRef": {"name": "b", "namespace": "m"}, "driver": "secret"},
            "iscsi": {"secretRef": {"name": ""}},
        }});
        let mut found = Vec::new();
        references("PersistentVolume", Referent::Secret).any(&volume, &mut |secret| {
            let way: Vec<&str> = secret.path_steps().map(|(field, _)| field).collect();
            found.push(format!("{}/{} {}", secret.namespace, secret.name, way.join("<")));
            false
        });
        let expect = ["n/a azureFile<spec", "m/b nodePublishSecretRef<csi<spec"];
        assert_eq!(found, expect);
    }
}
