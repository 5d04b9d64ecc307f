//! Keeps all admission policies of one kind with their bindings. A policy is compiled only once it has a binding, and again whenever it
//! changes.

use std::collections::HashMap;
use std::sync::Arc;

use api_client::{AdminKind, Memoized, ObjectReader};
use api_machinery::ObjectExt;
use features::Features;
use parking_lot::Mutex;
use serde_json::Value;

use super::GROUP;
use super::policy::Policy;
use crate::interfaces::Attributes;
use crate::plugins::manifests::{self, Manifests, StaticHooks};
use crate::plugins::matching::MatchResources;

/// A binding's `validationActions`, which say what happens when a validation fails.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Actions {
    pub deny: bool,
    pub warn: bool,
    pub audit: bool,
}

pub(super) struct Binding {
    pub name: String,
    /// The binding's match criteria. With `None`, the binding matches everything that its policy matches.
    pub criteria: Option<MatchResources>,
    /// The binding's `paramRef`.
    pub params: Option<Value>,
    pub actions: Actions,
    /// The binding's validation actions, as audit annotations show them.
    pub action_names: Value,
}

/// A policy together with its bindings.
pub(super) struct Hook {
    pub policy: Arc<Policy>,
    pub bindings: Vec<Binding>,
}

pub(super) type AllHooks = manifests::Compiled<Hook>;

/// Compiled policies by name, with the resourceVersion that each was compiled from.
type Compiled = HashMap<String, (String, Arc<Policy>)>;

/// The compiled form of the current mutating or validating admission policies and their bindings.
pub(super) struct Hooks {
    reader: Arc<dyn ObjectReader>,
    policies: AdminKind,
    bindings: AdminKind,
    current: Memoized<AllHooks, 2>,
    compiled: Mutex<Compiled>,
    from_files: StaticHooks<Hook>,
}

impl Hooks {
    pub fn new(reader: Arc<dyn ObjectReader>, is_mutating: bool, manifests: Option<Manifests>) -> Self {
        let (policies, bindings) = if is_mutating {
            (AdminKind::MUTATING_POLICIES, AdminKind::MUTATING_POLICY_BINDINGS)
        } else {
            (AdminKind::VALIDATING_POLICIES, AdminKind::VALIDATING_POLICY_BINDINGS)
        };
        Self {
            current: Memoized::new(&*reader, GROUP, [policies.plural(), bindings.plural()]),
            reader,
            policies,
            bindings,
            compiled: Mutex::default(),
            from_files: StaticHooks::new(manifests),
        }
    }

    /// Returns the policies and bindings that apply to this write, from manifest files and from the watch cache. Each group is ordered by
    /// policy name.
    pub fn for_write(&self, write: &Attributes) -> AllHooks {
        let stored = self.current.get(|| {
            let policies = self.reader.list(self.policies, None);
            let bindings = self.reader.list(self.bindings, None);
            prepare(policies, bindings, &mut self.compiled.lock(), write.features)
        });
        self.from_files.for_write(write, stored, |objects| {
            let objects = objects.iter().cloned();
            let (bindings, policies) = objects.partition(|one| {
                matches!(one.kind(), "MutatingAdmissionPolicyBinding" | "ValidatingAdmissionPolicyBinding")
            });
            prepare(policies, bindings, &mut Compiled::new(), write.features)
        })
    }
}

fn prepare(
    mut policies: Vec<Arc<Value>>,
    mut bindings: Vec<Arc<Value>>,
    compiled: &mut Compiled,
    features: Features,
) -> AllHooks {
    bindings.sort_by(|a, b| a.name().cmp(b.name()));
    let mut by_policy: HashMap<&str, Vec<Binding>> = HashMap::new();
    for object in &bindings {
        let policy = object.text(&["spec", "policyName"]);
        by_policy.entry(policy).or_default().push(binding(object));
    }
    policies.sort_by(|a, b| a.name().cmp(b.name()));
    let before = std::mem::take(compiled);
    let hooks = policies.iter().filter_map(|object| {
        let bindings = by_policy.remove(object.name())?;
        let version = object.text(&["metadata", "resourceVersion"]);
        let known = before.get(object.name()).filter(|(known, _)| known == version);
        let policy = match known {
            Some((_, policy)) => policy.clone(),
            None => Arc::new(Policy::new(object, features)),
        };
        let entry = (version.to_owned(), policy.clone());
        compiled.insert(object.name().to_owned(), entry);
        Some(Arc::new(Hook { policy, bindings }))
    });
    hooks.collect()
}

fn binding(object: &Value) -> Binding {
    let spec = &object["spec"];
    let actions = spec.list(&["validationActions"]);
    let has = |wanted: &str| actions.iter().any(|action| action == wanted);
    Binding {
        name: object.name().to_owned(),
        criteria: spec.field(&["matchResources"]).map(MatchResources::of_policy),
        params: spec.field(&["paramRef"]).cloned(),
        actions: Actions { deny: has("Deny"), warn: has("Warn"), audit: has("Audit") },
        action_names: Value::from(actions),
    }
}
