//! The table of CEL functions and operators, with their signatures, costs and implementations.
//!
//! Each library of functions has its own file, with one table row per function. A row has the function's name, its cost rule, its
//! implementation, and one signature per overload: `string.(string, int): int` is a method of strings, and `(string): ip` is a global
//! function. Capital letters in a signature are type parameters.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/cel/library`.

use std::collections::HashMap;
use std::sync::LazyLock;

use features::KubernetesVersion;

use crate::cost::CostRule;
use crate::cost_tracker::CostTracker;
use crate::error::Error;
use crate::types::Type;
use crate::value::Value;

mod addresses;
mod authorization;
mod conversions;
mod extended_lists;
mod format;
mod formats;
mod lists;
mod operators;
mod optionals;
mod patterns;
mod quantities;
mod signature;
mod strings;
mod times;
mod urls;
mod versions;

pub use addresses::Cidr;
pub(crate) use format::check_format;
pub use formats::Format;
pub(crate) use operators::{index, optional_index};
pub(crate) use patterns::{Pattern, STEPS_PER_SIZE, compile_pattern, match_pattern};
pub(crate) use signature::Overload;
pub use urls::Url;
pub use versions::Semver;

/// The implementation of a function. It receives one value per argument, with the receiver first.
pub(crate) type Call = for<'v> fn(&mut CostTracker, &[Value<'v>]) -> Result<Value<'v>, Error>;

/// The definition of one CEL function: its name, cost rule, implementation and signatures.
type Row = (&'static str, CostRule, Call, &'static [&'static str]);

pub(crate) struct Function {
    pub(crate) name: &'static str,
    pub(crate) cost_rule: CostRule,
    pub(crate) call: Call,
    pub(crate) overloads: Vec<Overload>,
}

/// The CEL functions that are available only in the expressions of a MutatingAdmissionPolicy.
const FOR_PATCHES: &[&str] = &["jsonpatch.escapeKey"];

/// The functions that not all supported versions of Kubernetes have, each with the first version that has it.
const INTRODUCED: &[(&str, KubernetesVersion)] =
    &[("includes", KubernetesVersion::V1_37), ("isMask", KubernetesVersion::V1_38)];

static FUNCTIONS: LazyLock<HashMap<&'static str, Function>> = LazyLock::new(|| {
    let libraries: [&[Row]; 14] = [
        operators::ROWS,
        conversions::ROWS,
        times::ROWS,
        strings::ROWS,
        format::ROWS,
        lists::ROWS,
        extended_lists::ROWS,
        optionals::ROWS,
        patterns::ROWS,
        urls::ROWS,
        addresses::ROWS,
        quantities::ROWS,
        versions::ROWS,
        authorization::ROWS,
    ];
    let rows = libraries.into_iter().flatten().chain(formats::ROWS);
    rows.map(|(name, cost_rule, call, signatures)| {
        let function = Function {
            name,
            cost_rule: *cost_rule,
            call: *call,
            overloads: signatures.iter().map(|text| Overload::parse(text)).collect(),
        };
        (*name, function)
    })
    .collect()
});

pub(crate) fn function(name: &str) -> Option<&'static Function> {
    FUNCTIONS.get(name)
}

/// Returns whether expressions may call the function `name`. The functions for building patches need `with_patches`, and those that a
/// Kubernetes version introduced need that `version` or a later one.
pub(crate) fn is_declared(name: &str, with_patches: bool, version: KubernetesVersion) -> bool {
    let is_later = INTRODUCED.iter().any(|(later, since)| *later == name && version < *since);
    !is_later && (with_patches || !FOR_PATCHES.contains(&name))
}

/// Returns whether the function is a type conversion, whose result for constants is known before the program runs.
pub(crate) fn is_conversion(name: &str) -> bool {
    matches!(name, "bool" | "bytes" | "double" | "duration" | "int" | "string" | "timestamp" | "uint")
}

/// Returns the type that `name` denotes when it is used as a value in an expression, such as `int` in `type(x) == int`. Returns `None` if
/// it is not the name of a type.
pub(crate) fn type_of_name(name: &str) -> Option<Type<'static>> {
    use crate::types::LibraryType::{Cidr, Ip};
    Some(match name {
        "bool" => Type::Bool,
        "bytes" => Type::Bytes,
        "double" => Type::Double,
        "int" => Type::Int,
        "uint" => Type::Uint,
        "string" => Type::String,
        "null_type" => Type::Null,
        "list" => Type::list(Type::Dyn),
        "map" => Type::map(Type::Dyn, Type::Dyn),
        "optional_type" => Type::optional(Type::Dyn),
        "google.protobuf.Duration" => Type::Duration,
        "google.protobuf.Timestamp" => Type::Timestamp,
        "net.IP" => Type::Library(Ip),
        "net.CIDR" => Type::Library(Cidr),
        "type" => Type::Type(std::sync::Arc::new(Type::Dyn)),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn function_names_are_unique() {
        let rows = formats::ROWS.len()
            + operators::ROWS.len()
            + conversions::ROWS.len()
            + times::ROWS.len()
            + strings::ROWS.len()
            + format::ROWS.len()
            + lists::ROWS.len()
            + extended_lists::ROWS.len()
            + optionals::ROWS.len()
            + patterns::ROWS.len()
            + urls::ROWS.len()
            + addresses::ROWS.len()
            + quantities::ROWS.len()
            + versions::ROWS.len()
            + authorization::ROWS.len();
        assert_eq!(FUNCTIONS.len(), rows);
    }
}
