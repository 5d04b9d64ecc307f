//! The `pattern` of a schema: a regular expression that is parsed on first use.

use std::sync::OnceLock;

use cel::{Regexp, RegexpError};

#[derive(Debug)]
pub(crate) struct Pattern {
    text: Box<str>,
    regexp: OnceLock<Result<Regexp, RegexpError>>,
}

impl Pattern {
    pub(crate) fn new(text: &str) -> Pattern {
        Pattern { text: text.into(), regexp: OnceLock::new() }
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// Returns whether the pattern matches anywhere in the text.
    ///
    /// # Errors
    ///
    /// Returns Go's error message if the expression does not compile.
    pub(crate) fn matches(&self, text: &str) -> Result<bool, RegexpError> {
        let regexp = self.regexp.get_or_init(|| Regexp::new(&self.text));
        regexp.as_ref().map_err(Clone::clone)?.is_match(text)
    }
}
