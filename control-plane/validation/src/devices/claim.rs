//! Validation of ResourceClaims and ResourceClaimTemplates.

use api_machinery::{FieldPath, ObjectExt, ObjectMutExt, Timestamp};
use features::Features;
use serde_json::{Map, Value};

use super::requests::{claim_spec, defaults, toleration_defaults};
use super::status;
use crate::RestStrategy;
use crate::checks::Errors;
use crate::immutable::immutable_in;
use crate::template_metadata::template_metadata;
use crate::values::{each, get_mut};

const EMPTY: &Value = &Value::Null;

pub(crate) struct ResourceClaim {
    pub features: Features,
}

impl RestStrategy for ResourceClaim {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = get_mut(object, &["spec"]) {
            defaults(spec);
        }
        if let Some(devices) = get_mut(object, &["status", "allocation", "devices"]) {
            each(devices, "results").for_each(toleration_defaults);
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        object.set(&["status"], Map::new());
    }

    fn prepare_status_update(&self, object: &mut Value, old: &Value, _: Timestamp) {
        status::drop_freed_devices(object, old);
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let spec = object.field(&["spec"]).unwrap_or(EMPTY);
        claim_spec(spec, self.features, &FieldPath::root("spec"), errors);
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        immutable_in(self.features, "resource.ResourceClaimSpec", [object, old], &["spec"], errors);
    }

    fn validate_status_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        status::claim_status(object, old, self.features, errors);
    }
}

pub(crate) struct ResourceClaimTemplate {
    pub features: Features,
}

impl RestStrategy for ResourceClaimTemplate {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = get_mut(object, &["spec", "spec"]) {
            defaults(spec);
        }
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let path = FieldPath::root("spec");
        if let Some(metadata) = object.field(&["spec", "metadata"]) {
            template_metadata(metadata, &path.child("metadata"), errors);
        }
        let spec = object.field(&["spec", "spec"]).unwrap_or(EMPTY);
        claim_spec(spec, self.features, &path.child("spec"), errors);
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        // A stored template stays writable if limits have been lowered since.
        if object.field(&["spec"]) != old.field(&["spec"]) {
            self.validate_create(object, errors);
        }
        const SPEC: &str = "resource.ResourceClaimTemplateSpec";
        immutable_in(self.features, SPEC, [object, old], &["spec"], errors);
    }
}
