//! The list of one object's validation errors. The list stops growing once it reaches the maximum size that a response reports.
//!
//! The limit is needed because an object as large as a request can have an error for every few bytes, each with a long message.

use std::ops::Deref;

use super::{FieldError, FieldErrorType};

/// The limit on the total size of the validation errors that are kept for one object, in bytes. It is enough for several hundred errors.
/// The response contains each error twice.
const MAX_REPORTED_BYTES: usize = 256 * 1024;

/// The validation errors of one object. The list stops growing at a size limit, and its last entry then says that there are more errors.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct FieldErrors {
    errors: Vec<FieldError>,
    bytes: usize,
    complete: bool,
}

impl FieldErrors {
    pub fn new() -> FieldErrors {
        FieldErrors::default()
    }

    /// Returns whether the list has reached its limit, so that validation can stop looking for errors.
    pub fn is_full(&self) -> bool {
        self.bytes >= MAX_REPORTED_BYTES
    }

    pub fn push(&mut self, error: FieldError) {
        if !self.is_full() {
            self.bytes += error.size();
            self.errors.push(error);
        } else if !self.complete {
            self.complete = true;
            self.errors.push(FieldError {
                error_type: FieldErrorType::TooMany,
                field: error.field,
                shown: None,
                detail: "further errors are not shown".to_owned(),
            });
        }
    }
}

impl Extend<FieldError> for FieldErrors {
    fn extend<T: IntoIterator<Item = FieldError>>(&mut self, errors: T) {
        for error in errors {
            self.push(error);
            if self.complete {
                return;
            }
        }
    }
}

impl Deref for FieldErrors {
    type Target = [FieldError];

    fn deref(&self) -> &[FieldError] {
        &self.errors
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::{FieldPath, Status};

    #[test]
    fn last_entry_of_a_full_error_list_says_that_there_are_more() {
        let path = FieldPath::root("spec");
        let mut errors = FieldErrors::new();
        errors.extend((0..1_000_000).map(|n| FieldError::invalid(&path.index(n), n, "must be odd")));
        assert!(errors.is_full() && errors.len() < 10_000);
        let last = errors.last().expect("some").to_string();
        assert!(last.ends_with("]: Too many: further errors are not shown"), "{last}");
        let answer = Status::invalid("", "Pod", "web", &errors).to_json();
        assert!(answer.len() < 4 * MAX_REPORTED_BYTES, "{}", answer.len());
    }

    #[test]
    fn a_single_oversized_field_error_is_still_reported_in_truncated_form() {
        let long = "x".repeat(10_000_000);
        let mut errors = FieldErrors::new();
        errors.push(FieldError::invalid(&FieldPath::root(&long), long.as_str(), long.as_str()));
        assert_eq!(errors.len(), 1);
        assert!(errors[0].to_string().len() < MAX_REPORTED_BYTES);
    }
}
