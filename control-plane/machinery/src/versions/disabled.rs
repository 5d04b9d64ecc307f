//! Drops the fields of features that are off from an object that is written, unless the stored object already uses the feature.
//!
//! Upstream: the functions `dropDisabledFields` of `pkg/api` and `pkg/registry`.

use features::{Features, Gate};
use serde_json::Value;

use super::paths::FieldPaths;
use crate::schema::{Definition, Field, Schema, TypeId};

/// The gates whose fields validation rejects. A pod that lost them would run with less protection than its author asked for.
pub(super) const REJECTED: [Gate; 2] = [Gate::NetworkIsolatedPods, Gate::SecurityProfileOCI];

/// The fields of one type whose feature gates are off.
#[derive(Debug, Default)]
pub struct DisabledFields(FieldPaths<Gate>);

impl DisabledFields {
    pub fn new(id: TypeId, features: Features) -> Self {
        let disabled = |field: &Field| {
            let gate = field.gate.filter(|gate| !features.enabled(*gate) && !REJECTED.contains(gate))?;
            Some((field.name, gate))
        };
        let select = |definition: &Definition| -> Vec<_> { definition.fields.iter().filter_map(disabled).collect() };
        Self(FieldPaths::new(Schema::of(features.version()), id, &select))
    }

    /// Removes the fields of disabled feature gates from `object`. All fields of a gate are kept if `old`, the object that is being
    /// replaced, has one of them.
    pub fn drop_from(&self, object: &mut Value, old: Option<&Value>) {
        let mut has_any = false;
        self.0.find(object, &mut |_| has_any = true);
        if !has_any {
            return;
        }
        let mut in_use = Vec::new();
        if let Some(old) = old {
            self.0.find(old, &mut |gate| in_use.push(gate));
        }
        self.0.remove(object, &|gate| !in_use.contains(&gate));
    }
}
