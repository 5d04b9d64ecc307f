//! Looks up the size of a value by its path in the schema: `self.containers[0].name` is at most as long as the schema allows for that
//! field.

use features::KubernetesVersion;

use crate::names::unescape;
use crate::schema::{Schema, Shape, estimated_property, most_elements};

/// The steps that lead from a CEL variable to a value inside it. The size of a value can be estimated only if its path is known.
pub(super) type Path = Vec<Step>;

#[derive(Clone, Debug)]
pub(super) enum Step {
    Name(String),
    Items,
    Values,
    Keys,
    Indices,
}

/// Returns the maximum number of characters, items or entries of the value at `path`, or `None` if the schema has no such value.
pub(super) fn largest(root: &dyn Schema, path: &[Step], version: KubernetesVersion) -> Option<u64> {
    let Some((step, rest)) = path.split_first() else {
        return Some(most_elements(root));
    };
    let next = match (step, root.shape()) {
        (Step::Items | Step::Values, Shape::List(items, _)) => items,
        (Step::Items | Step::Values, Shape::Map(values)) => values,
        (Step::Keys, Shape::Map(_)) => {
            return rest.is_empty().then(|| root.longest_key().unsigned_abs());
        }
        (Step::Name(name), Shape::Object | Shape::Map(_)) => estimated_property(root, &unescape(name)?, version)?,
        _ => return None,
    };
    largest(next, rest, version)
}
