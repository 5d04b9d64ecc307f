//! Test helpers that run a REST strategy on an object as a client sends it, and return the errors as text.

use api_machinery::FieldErrors;
use serde_json::Value;

use super::RestStrategy;

/// Returns the validation errors for creating the object.
pub(super) fn created(strategy: &dyn RestStrategy, mut object: Value) -> Vec<String> {
    strategy.default(&mut object);
    strategy.prepare_create(&mut object);
    let mut errors = FieldErrors::new();
    strategy.validate_create(&object, &mut errors);
    errors.iter().map(ToString::to_string).collect()
}

/// Returns the validation errors for updating `old` to `object`.
pub(super) fn updated(strategy: &dyn RestStrategy, mut object: Value, old: &Value) -> Vec<String> {
    let mut old = old.clone();
    strategy.default(&mut old);
    strategy.prepare_create(&mut old);
    strategy.default(&mut object);
    strategy.prepare_update(&mut object, &old);
    let mut errors = FieldErrors::new();
    strategy.validate_update(&object, &old, &mut errors);
    errors.iter().map(ToString::to_string).collect()
}

/// Returns the object as the strategy would store it on creation.
pub(super) fn stored(strategy: &dyn RestStrategy, mut object: Value) -> Value {
    strategy.default(&mut object);
    strategy.prepare_create(&mut object);
    object
}
