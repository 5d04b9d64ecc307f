//! Label and field selectors, which choose the objects of a list, a watch or a controller.
//!
//! Parsing follows upstream's grammar and error messages; matching reads borrowed labels and allocates nothing.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/labels`.

mod field;
mod label;
mod label_parser;
mod requirement;

pub use component_helpers::Operator;
pub use field::{FieldMatcher, FieldSelector, FieldTerm};
pub use label::{LabelLookup, LabelSelector};
pub use requirement::Requirement;

/// The error for an invalid selector, with upstream's message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SelectorError(pub String);
