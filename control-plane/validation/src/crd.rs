//! The REST strategies of CRDs and of custom resources, which both delegate to the crate `structural`.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/registry`.

use api_machinery::{FieldErrors, ObjectExt, Timestamp};
use features::Features;
use serde_json::Value;
use structural::Version;

use super::RestStrategy;

pub(super) struct CustomResourceDefinition {
    pub features: Features,
}

impl RestStrategy for CustomResourceDefinition {
    fn default(&self, object: &mut Value) {
        structural::default_crd(object);
    }

    fn prepare_create(&self, object: &mut Value) {
        structural::prepare_crd_create(object);
    }

    fn prepare_update(&self, object: &mut Value, _old: &Value) {
        structural::prepare_crd_update(object);
    }

    fn prepare_delete(&self, object: &Value, now: Timestamp) -> Option<Value> {
        let mut object = object.clone();
        if !object.is_being_deleted() {
            structural::begin_termination(&mut object, now);
        }
        Some(object)
    }

    fn validate_create(&self, object: &Value, errors: &mut FieldErrors) {
        structural::validate_crd(object, self.features, errors);
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut FieldErrors) {
        structural::validate_crd_update(object, old, self.features, errors);
    }

    fn validate_status_update(&self, object: &Value, _old: &Value, errors: &mut FieldErrors) {
        structural::validate_crd_status(object, errors);
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        structural::crd_warnings(object, old, self.features)
    }
}

/// The REST strategy (defaulting, validation and warnings) for the custom resources of one CRD version.
impl RestStrategy for Version {
    fn prepare_create(&self, object: &mut Value) {
        // Clients cannot give it a status, but that may have a default.
        self.schema.fill(object);
    }

    fn validate_create(&self, object: &Value, errors: &mut FieldErrors) {
        Version::validate_create(self, object, errors);
    }

    fn ratchet_update(&self, object: &Value, old: &Value, _: Features, errors: &mut FieldErrors) -> Vec<String> {
        self.validate_update(object, old, errors)
    }

    fn ratchet_status_update(&self, object: &Value, old: &Value, _: Features, errors: &mut FieldErrors) -> Vec<String> {
        self.validate_status_update(object, old, errors)
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        Version::warnings(self, object, old)
    }
}
