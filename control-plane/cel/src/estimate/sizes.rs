//! Sizes by where a value comes from: `self.containers[0].name` is as long as the schema lets that field be.

use crate::names::unescape;
use crate::schema::{Schema, Shape, most_elements, property};

/// The path from a variable to a value. Without one, nothing is known.
pub(super) type Path = Vec<Step>;

#[derive(Clone, Debug)]
pub(super) enum Step {
    Name(String),
    Items,
    Values,
    Keys,
    Indices,
}

/// The most characters, items or entries of what is there. None where there is nothing.
pub(super) fn largest(root: &dyn Schema, path: &[Step]) -> Option<u64> {
    let Some((step, rest)) = path.split_first() else {
        return Some(most_elements(root));
    };
    let next = match (step, root.shape()) {
        (Step::Items | Step::Values, Shape::List(items, _)) => items,
        (Step::Items | Step::Values, Shape::Map(values)) => values,
        (Step::Keys, Shape::Map(_)) => {
            return rest.is_empty().then(|| root.longest_key().unsigned_abs());
        }
        (Step::Name(name), Shape::Object | Shape::Map(_)) => property(root, &unescape(name)?)?,
        _ => return None,
    };
    largest(next, rest)
}
