//! The variable `device` of device selectors (`resource.k8s.io`), and the size limits of its parts.
//!
//! Upstream: `staging/src/k8s.io/dynamic-resource-allocation/cel`.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_machinery::Quantity;
use features::KubernetesVersion;

use crate::environment::Environment;
use crate::error::Error;
use crate::functions::Semver;
use crate::schema::{Schema, Shape};
use crate::types::{LibraryType, Type};
use crate::value::{Key, Library, Map, OwnedMap, Value};

const DOMAIN_BYTES: i64 = 63;
const IDENTIFIER_BYTES: i64 = 32;
const VALUE_BYTES: i64 = 64;
/// The maximum number of entries in each map of the CEL variable `device`.
const ENTRIES: i64 = 32;

impl Environment<'_> {
    /// Returns the CEL environment for DRA device selectors. It declares the variable `device`, which has a driver, attributes and
    /// capacities. Attributes and capacities are looked up by domain and then by name. Expressions may use `cel.bind()`.
    pub fn device(version: KubernetesVersion) -> Environment<'static> {
        let by_name = |value| Type::map(Type::String, Type::map(Type::String, value));
        let fields = [
            ("driver", Type::String),
            ("allowMultipleAllocations", Type::Bool),
            ("attributes", by_name(Type::Dyn)),
            ("capacity", by_name(Type::Library(LibraryType::Quantity))),
        ];
        let fields = fields.map(|(name, kind)| (name.into(), kind));
        Environment::new(version)
            .variable("device", Type::object("kubernetes.DRADevice", fields))
            .with_sizes(&Part::Device)
            .with_bindings()
    }
}

/// An attribute or a capacity of a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeviceValue<'v> {
    Bool(bool),
    Int(i64),
    String(&'v str),
    Version(&'v str),
    Quantity(Quantity),
    List(Vec<DeviceValue<'v>>),
}

impl<'v> DeviceValue<'v> {
    fn to_value(&self) -> Result<Value<'v>, Error> {
        Ok(match self {
            Self::Bool(value) => Value::Bool(*value),
            Self::Int(value) => Value::Int(*value),
            Self::String(text) => Value::text(*text),
            Self::Version(text) => Value::Library(Library::Semver(Arc::new(Semver::parse(text)?))),
            Self::Quantity(amount) => Value::Library(Library::Quantity(Arc::new(*amount))),
            Self::List(values) => Value::List(values.iter().map(Self::to_value).collect::<Result<Vec<_>, _>>()?.into()),
        })
    }
}

/// Builds the value of the variable `device`. Names without a domain belong to the driver's domain.
///
/// # Errors
///
/// Fails if a version is malformed.
pub fn device_value<'v>(
    driver: &'v str,
    allow_multiple_allocations: bool,
    attributes: &[(&str, DeviceValue<'v>)],
    capacity: &[(&str, DeviceValue<'v>)],
) -> Result<Value<'v>, Error> {
    let fields = [
        ("driver", Value::text(driver)),
        ("allowMultipleAllocations", Value::Bool(allow_multiple_allocations)),
        ("attributes", by_domain(driver, attributes)?),
        ("capacity", by_domain(driver, capacity)?),
    ];
    let fields = fields.map(|(name, value)| (Key::String(name.into()), value));
    Ok(Value::Map(OwnedMap::from(fields).into()))
}

/// Groups a DRA device's attributes or capacities into a CEL map, keyed by the domain prefix of their names. Looking up a domain that the
/// device does not use yields an empty map.
fn by_domain<'v>(driver: &str, values: &[(&str, DeviceValue<'v>)]) -> Result<Value<'v>, Error> {
    let mut domains = BTreeMap::<&str, OwnedMap<'v>>::new();
    for (name, value) in values {
        let value = value.to_value().map_err(|why| format!("attribute {name}: {why}"))?;
        let (domain, id) = name.split_once('/').unwrap_or((driver, name));
        let entries = domains.entry(domain).or_default();
        entries.insert(Key::String(id.into()), value);
    }
    let domains = domains.into_iter();
    let domains = domains.map(|(name, map)| (Key::String(name.into()), Value::Map(map.into())));
    let empty = Value::Map(OwnedMap::new().into());
    Ok(Value::Map(Map::with_default(domains.collect(), empty)))
}

/// A part of the CEL variable `device`, such as its driver or its attributes. It implements `Schema` only to give the maximum size of that
/// part for cost estimation.
enum Part {
    Device,
    Driver,
    Attributes,
    AttributesOfDomain,
    Attribute,
    Capacities,
    CapacitiesOfDomain,
    Capacity,
}

impl Schema for Part {
    fn shape(&self) -> Shape<'_> {
        match self {
            Part::Device | Part::Capacity => Shape::Object,
            Part::Driver | Part::Attribute => Shape::Bytes,
            Part::Attributes => Shape::Map(&Part::AttributesOfDomain),
            Part::AttributesOfDomain => Shape::Map(&Part::Attribute),
            Part::Capacities => Shape::Map(&Part::CapacitiesOfDomain),
            Part::CapacitiesOfDomain => Shape::Map(&Part::Capacity),
        }
    }

    fn property(&self, name: &str) -> Option<&dyn Schema> {
        match (self, name) {
            (Part::Device, "driver") => Some(&Part::Driver),
            (Part::Device, "attributes") => Some(&Part::Attributes),
            (Part::Device, "capacity") => Some(&Part::Capacities),
            (Part::AttributesOfDomain, _) => Some(&Part::Attribute),
            _ => None,
        }
    }

    fn for_each_required(&self, _: &mut dyn FnMut(&str, &dyn Schema)) {}

    fn is_nullable(&self) -> bool {
        false
    }

    fn max_size(&self) -> Option<i64> {
        match self {
            Part::Device | Part::Capacity => None,
            Part::Driver => Some(DOMAIN_BYTES),
            Part::Attribute => Some(VALUE_BYTES),
            _ => Some(ENTRIES),
        }
    }

    fn longest_key(&self) -> i64 {
        match self {
            Part::Attributes | Part::Capacities => DOMAIN_BYTES,
            Part::AttributesOfDomain | Part::CapacitiesOfDomain => IDENTIFIER_BYTES,
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Activation, Budget, LIMIT_PER_OBJECT};

    #[test]
    fn device_selectors_evaluate_attributes_and_capacities() {
        let attributes = [
            ("gpu/model", DeviceValue::String("x")),
            ("gpu/cores", DeviceValue::Int(4)),
            ("roots", DeviceValue::List(vec![DeviceValue::Int(1), DeviceValue::Int(2)])),
            ("apis", DeviceValue::List(vec![DeviceValue::Version("1.0.0")])),
            ("firmware", DeviceValue::Version("1.10.0")),
        ];
        let memory = DeviceValue::Quantity(Quantity::parse("2Gi").expect("a quantity"));
        let device = device_value("d", false, &attributes, &[("memory", memory)]).expect("a device");
        for (expression, expected) in [
            ("device.attributes['gpu'].model == 'x'", true),
            ("cel.bind(gpu, device.attributes['gpu'], gpu.model == 'x' && gpu.cores > 8)", false),
            ("cel.bind(a, 1, cel.bind(b, a + 1, a + b)) == 3", true),
            ("device.attributes['d'].firmware.isGreaterThan(semver('1.9.0'))", true),
            ("device.capacity.d.memory.compareTo(quantity('1Gi')) > 0", true),
            ("2 in device.attributes['d'].roots && device.attributes['d'].roots.all(root, root < 3)", true),
            ("device.attributes['d'].roots.includes(3)", false),
            ("device.attributes['d'].apis.includes(semver('1.0.0'))", true),
            ("device.attributes['gpu'].cores.includes(4)", true),
            ("has(device.attributes['other'].model)", false),
            ("device.attributes['other'].?model.orValue('') == ''", true),
            ("'other' in device.attributes", false),
            ("device.allowMultipleAllocations || device.driver != 'd'", false),
        ] {
            let environment = Environment::device(KubernetesVersion::NEWEST);
            let checked = environment.check(expression).expect("is right");
            assert!(checked.cost().max < 1000, "{expression}: {:?}", checked.cost());
            let program = checked.program().expect("has a program");
            let activation = Activation::new().value("device", device.clone());
            let result = program.evaluate(&activation, &mut Budget::new(LIMIT_PER_OBJECT));
            assert_eq!(result.expect("evaluates").as_bool(), Some(expected), "{expression}");
        }
    }

    #[test]
    fn cel_bind_is_available_only_in_device_selectors() {
        let issues = Environment::new(KubernetesVersion::NEWEST).check("cel.bind(a, 1, a) == 1");
        assert!(issues.is_err());
        let issues = Environment::device(KubernetesVersion::NEWEST).check("cel.bind(1, 1, 1) == 1").err();
        let text = issues.expect("is wrong").to_string();
        assert!(text.contains("cel.bind() variable names must be simple identifiers"), "{text}");
    }
}
