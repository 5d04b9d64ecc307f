//! Evaluates CEL device selectors. Each expression is compiled once, and its result for a device is cached until the device's ResourceSlice
//! changes.
//!
//! Upstream: `staging/src/k8s.io/dynamic-resource-allocation/cel`.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;

use cel::{Activation, Budget, DeviceValue, Environment, LIMIT_PER_EVALUATION, Program};
use features::Features;
use k8s_openapi::api::resource::v1::DeviceAttribute;

use super::allocator::Steps;
use super::inventory::Offer;
use super::usage::amount;

/// The maximum number of CEL device selector expressions in a cache. It applies to the cache of compiled programs, and to each
/// ResourceSlice's cache of evaluation results. A cache that would exceed it is cleared.
const EXPRESSIONS_LIMIT: usize = 64;
/// The number of steps that evaluating a CEL selector expression for one device always takes from the device allocator's search budget.
/// That budget limits the work of finding devices for a pod.
const STEPS_PER_DEVICE: u64 = 20;
/// The number of steps that parsing and type-checking one byte of a CEL selector expression takes from the device allocator's search
/// budget. That budget limits the work of finding devices for a pod.
const STEPS_PER_BYTE: u64 = 5;
/// The number of bytes of a CEL selector expression that can be hashed for one step of the device allocator's search budget. That budget
/// limits the work of finding devices for a pod.
const BYTES_PER_STEP: u64 = 100;
/// The number of CEL evaluation steps that count as one step of the device allocator's search budget. That budget limits the work of
/// finding devices for a pod.
const CEL_STEPS_PER_STEP: u64 = 20;
/// The limit on the total size of the compiled regular expressions in the cached CEL programs. The size is measured in the steps that
/// compiling them took, and the limit corresponds to about 25 MB.
const PATTERN_STEPS_LIMIT: u64 = 8_000_000;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SelectorError {
    #[error("CEL compile error: {0}")]
    Compile(String),
    #[error("CEL runtime error: {0}")]
    Runtime(String),
}

/// The cached results of CEL device selectors for one ResourceSlice. For each expression it has one entry per device, which is `None` until
/// it is evaluated.
#[derive(Debug, Default)]
pub struct Matches(RefCell<HashMap<Arc<str>, Vec<Option<bool>>>>);

/// A cache of compiled CEL selector expressions.
#[derive(Debug, Default)]
pub struct Selectors(RefCell<HashMap<Arc<str>, Arc<Program>>>);

impl Selectors {
    pub fn matches(
        &self,
        expression: &str,
        offer: Offer<'_>,
        steps: &Steps,
        features: Features,
    ) -> Result<bool, SelectorError> {
        steps.spend(expression.len() as u64 / BYTES_PER_STEP);
        let mut known = offer.slice.matches.0.borrow_mut();
        if let Some(matches) = known.get(expression).and_then(|devices| devices[offer.index]) {
            return Ok(matches);
        }
        let (text, program) = self.compile(expression, steps, features)?;
        let mut budget = Budget::new(LIMIT_PER_EVALUATION);
        let matches = evaluate(&program, offer, &mut budget);
        let cost = LIMIT_PER_EVALUATION - budget.left();
        steps.spend(STEPS_PER_DEVICE + cost.max(budget.steps() / CEL_STEPS_PER_STEP));
        let matches = matches?;
        if known.len() >= EXPRESSIONS_LIMIT && !known.contains_key(expression) {
            known.clear();
        }
        let devices = known.entry(text).or_insert_with(|| vec![None; offer.slice.devices().len()]);
        devices[offer.index] = Some(matches);
        Ok(matches)
    }

    fn compile(
        &self,
        expression: &str,
        steps: &Steps,
        features: Features,
    ) -> Result<(Arc<str>, Arc<Program>), SelectorError> {
        let mut programs = self.0.borrow_mut();
        if let Some((text, program)) = programs.get_key_value(expression) {
            return Ok((text.clone(), program.clone()));
        }
        let checked = Environment::device(features.version()).check(expression);
        let checked = checked.map_err(|issues| SelectorError::Compile(issues.to_string()))?;
        let program = checked.selector_program();
        let program = Arc::new(program.map_err(|error| SelectorError::Compile(error.to_string()))?);
        steps.spend(expression.len() as u64 * STEPS_PER_BYTE + program.pattern_steps() / CEL_STEPS_PER_STEP);
        let kept: u64 = programs.values().map(|kept| kept.pattern_steps()).sum();
        if programs.len() >= EXPRESSIONS_LIMIT || kept > PATTERN_STEPS_LIMIT {
            programs.clear();
        }
        let text = Arc::<str>::from(expression);
        programs.insert(text.clone(), program.clone());
        Ok((text, program))
    }
}

/// Converts a device attribute to its CEL value. Returns `None` for a type that this version does not know.
pub fn attribute_value(attribute: &DeviceAttribute) -> Option<DeviceValue<'_>> {
    fn list<'a, T>(values: Option<&'a Vec<T>>, convert: fn(&'a T) -> DeviceValue<'a>) -> Option<DeviceValue<'a>> {
        Some(DeviceValue::List(values?.iter().map(convert).collect()))
    }
    let text = attribute.string.as_deref().map(DeviceValue::String);
    text.or(attribute.version.as_deref().map(DeviceValue::Version))
        .or(attribute.int.map(DeviceValue::Int))
        .or(attribute.bool.map(DeviceValue::Bool))
        .or_else(|| list(attribute.strings.as_ref(), |text| DeviceValue::String(text)))
        .or_else(|| list(attribute.versions.as_ref(), |text| DeviceValue::Version(text)))
        .or_else(|| list(attribute.ints.as_ref(), |number| DeviceValue::Int(*number)))
        .or_else(|| list(attribute.bools.as_ref(), |flag| DeviceValue::Bool(*flag)))
}

fn evaluate(program: &Program, offer: Offer<'_>, budget: &mut Budget) -> Result<bool, SelectorError> {
    let runtime = |error: cel::Error| SelectorError::Runtime(error.to_string());
    let attributes = offer.device.attributes.iter().flatten();
    let attributes: Vec<_> =
        attributes.filter_map(|(name, attribute)| Some((name.as_str(), attribute_value(attribute)?))).collect();
    let capacity = offer.device.capacity.iter().flatten();
    let capacity: Vec<_> =
        capacity.map(|(name, capacity)| (name.as_str(), DeviceValue::Quantity(amount(&capacity.value)))).collect();
    let (driver, _) = &offer.pool.id;
    let device = cel::device_value(driver, offer.is_shareable(), &attributes, &capacity);
    let activation = Activation::new().value("device", device.map_err(runtime)?);
    let result = program.evaluate(&activation, budget).map_err(runtime)?;
    let not_bool = || SelectorError::Runtime("CEL result could not be converted to bool".into());
    result.as_bool().ok_or_else(not_bool)
}
