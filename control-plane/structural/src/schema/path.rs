//! The path to a value in an object, as validation messages write it: `spec.ports[0].name`.
//!
//! A path is a chain of borrowed steps, so nothing is allocated until an error is reported.

use std::fmt;

use api_machinery::FieldPath;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Path<'a> {
    parent: Option<&'a Path<'a>>,
    step: Step<'a>,
}

#[derive(Debug, Clone, Copy)]
enum Step<'a> {
    Root,
    Field(&'a str),
    /// A step of a field path that selects a map entry by its key. As upstream, it is printed with a leading dot even at the start of a
    /// path, unlike a field name.
    Entry(&'a str),
    Index(usize),
}

impl<'a> Path<'a> {
    pub(crate) const ROOT: Path<'static> = Path { parent: None, step: Step::Root };

    pub(crate) fn field(&'a self, name: &'a str) -> Path<'a> {
        Path { parent: Some(self), step: Step::Field(name) }
    }

    pub(crate) fn entry(&'a self, name: &'a str) -> Path<'a> {
        Path { parent: Some(self), step: Step::Entry(name) }
    }

    pub(crate) fn index(&'a self, index: usize) -> Path<'a> {
        Path { parent: Some(self), step: Step::Index(index) }
    }

    pub(crate) fn is_root(&self) -> bool {
        self.parent.is_none()
    }
}

impl fmt::Display for Path<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(parent) = self.parent else {
            return Ok(());
        };
        parent.fmt(f)?;
        match self.step {
            Step::Root => Ok(()),
            Step::Field(name) if parent.is_root() => f.write_str(name),
            Step::Field(name) | Step::Entry(name) => write!(f, ".{name}"),
            Step::Index(index) => write!(f, "[{index}]"),
        }
    }
}

/// The text that upstream prints for an empty field path.
pub(crate) const EMPTY_PATH: &str = "<nil>";

/// The root of an object as a [`FieldPath`]. The paths of its fields have no leading dot.
pub(crate) const OBJECT: FieldPath<'static> = FieldPath::root("");
