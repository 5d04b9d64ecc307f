//! The table of functions and operators: what each takes and gives, what it costs, and the code that does it.
//!
//! Each library is a file with rows. A row has the function's name, its cost, its code, and a line for each overload of it:
//! `string.(string, int): int` is called on a string, `(string): ip` is not called on anything. Capital letters stand for any
//! type, the same one for the same letter.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/cel/library`.

use std::collections::HashMap;
use std::sync::LazyLock;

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

/// The code of a function. It is given a value for each argument, the one that it is called on first.
pub(crate) type Call = for<'v> fn(&mut CostTracker, &[Value<'v>]) -> Result<Value<'v>, Error>;

/// Name, cost, code, signatures.
type Row = (&'static str, CostRule, Call, &'static [&'static str]);

pub(crate) struct Function {
    pub(crate) name: &'static str,
    pub(crate) cost_rule: CostRule,
    pub(crate) call: Call,
    pub(crate) overloads: Vec<Overload>,
}

/// Functions that only mutations have.
const FOR_PATCHES: &[&str] = &["jsonpatch.escapeKey"];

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
            overloads: signatures
                .iter()
                .map(|text| Overload::parse(text))
                .collect(),
        };
        (*name, function)
    })
    .collect()
});

/// The function of a name.
pub(crate) fn function(name: &str, with_patches: bool) -> Option<&'static Function> {
    let found = FUNCTIONS.get(name)?;
    (with_patches || !FOR_PATCHES.contains(&name)).then_some(found)
}

/// Functions whose result for constants is known before the program runs.
pub(crate) fn is_conversion(name: &str) -> bool {
    matches!(
        name,
        "bool" | "bytes" | "double" | "duration" | "int" | "string" | "timestamp" | "uint"
    )
}

/// The type of a value that a name in an expression denotes, such as `int` in `type(x) == int`.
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
    fn every_name_is_in_the_table_once() {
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
