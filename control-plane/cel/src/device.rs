//! The variable that selectors of devices read (`resource.k8s.io`), and how large the parts of a device can be.
//!
//! Upstream: `staging/src/k8s.io/dynamic-resource-allocation/cel`.

use crate::environment::Environment;
use crate::schema::{Schema, Shape};
use crate::types::{LibraryType, Type};

const DOMAIN_BYTES: i64 = 63;
const IDENTIFIER_BYTES: i64 = 32;
const VALUE_BYTES: i64 = 64;
/// Entries of each map.
const ENTRIES: i64 = 32;

impl Environment<'_> {
    /// `device` with its driver, its attributes and its capacities by domain and name. Expressions may use `cel.bind()`.
    pub fn device() -> Environment<'static> {
        let by_name = |value| Type::map(Type::String, Type::map(Type::String, value));
        let fields = [
            ("driver", Type::String),
            ("allowMultipleAllocations", Type::Bool),
            ("attributes", by_name(Type::Dyn)),
            ("capacity", by_name(Type::Library(LibraryType::Quantity))),
        ];
        let fields = fields.map(|(name, kind)| (name.into(), kind));
        Environment::new()
            .variable("device", Type::object("kubernetes.DRADevice", fields))
            .with_sizes(&Part::Device)
            .with_bindings()
    }
}

/// A part of a device. Only sizes are asked of it.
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
    fn devices_are_chosen() {
        let device = serde_json::json!({"device": {"driver": "d", "attributes": {"gpu": {"model": "x", "cores": 4}}}});
        for (expression, expected) in [
            ("device.attributes['gpu'].model == 'x'", true),
            (
                "cel.bind(gpu, device.attributes['gpu'], gpu.model == 'x' && gpu.cores > 8)",
                false,
            ),
            ("cel.bind(a, 1, cel.bind(b, a + 1, a + b)) == 3", true),
        ] {
            let environment = Environment::device();
            let checked = environment.check(expression).expect("is right");
            assert!(
                checked.cost().max < 1000,
                "{expression}: {:?}",
                checked.cost()
            );
            let program = checked.program().expect("has a program");
            let activation = Activation::new().json("device", &device["device"], None);
            let result = program.evaluate(&activation, &mut Budget::new(LIMIT_PER_OBJECT));
            assert_eq!(
                result.expect("evaluates").as_bool(),
                Some(expected),
                "{expression}"
            );
        }
    }

    #[test]
    fn names_are_bound_for_devices_alone() {
        let issues = Environment::new().check("cel.bind(a, 1, a) == 1");
        assert!(issues.is_err());
        let issues = Environment::device().check("cel.bind(1, 1, 1) == 1").err();
        let text = issues.expect("is wrong").to_string();
        assert!(
            text.contains("cel.bind() variable names must be simple identifiers"),
            "{text}"
        );
    }
}
