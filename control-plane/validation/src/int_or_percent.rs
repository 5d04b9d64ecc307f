//! Int-or-percent fields: how many pods may be unavailable or surge during a rollout.
//!
//! Upstream: `pkg/apis/apps/validation`.

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use super::checks::Errors;

/// A number of pods, or a percentage.
pub(super) struct IntOrPercent<'a> {
    shown: &'a Value,
    number: i64,
    is_percentage: bool,
}

impl<'a> IntOrPercent<'a> {
    fn of(shown: &'a Value) -> Self {
        let Value::String(text) = shown else {
            return Self { shown, number: shown.as_i64().unwrap_or_default(), is_percentage: false };
        };
        let digits = text.strip_suffix('%').filter(|digits| all_digits(digits));
        Self {
            shown,
            // Only numbers that are too large cannot be read.
            number: match digits {
                Some(digits) => digits.parse().unwrap_or(i64::MAX),
                None => text.parse().unwrap_or_default(),
            },
            is_percentage: digits.is_some(),
        }
    }

    /// Reads and validates `field` of `object`, which is a non-negative integer or a percentage. An unset field is zero.
    pub fn checked(object: &'a Value, field: &str, path: &FieldPath<'_>, errors: &mut Errors) -> Self {
        let Some(value) = object.field(&[field]) else {
            return Self::of(&Value::Null);
        };
        let amount = Self::of(value);
        let detail = match value {
            Value::String(_) if !amount.is_percentage => {
                "a valid percent string must be a numeric string followed by an ending '%' (e.g. '1%',  or '93%', regex \
                 used for validation is '[0-9]+%')"
            }
            Value::Number(_) if amount.number < 0 => "must be greater than or equal to 0",
            _ => return amount,
        };
        errors.push(FieldError::invalid(&path.child(field), value, detail));
        amount
    }

    pub fn is_zero(&self) -> bool {
        self.number == 0
    }

    /// Checks that a percentage does not exceed 100.
    pub fn at_most_all(&self, path: &FieldPath<'_>, errors: &mut Errors) {
        if self.is_percentage && self.number > 100 {
            let detail = "must not be greater than 100%";
            errors.push(FieldError::invalid(path, self.shown, detail));
        }
    }
}

fn all_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn max_surge_and_max_unavailable_values_must_be_numbers_or_percentages() {
        for (value, zero, expect) in [
            (json!(3), false, ""),
            (json!("0%"), true, ""),
            (json!("30%"), false, ""),
            (json!(null), true, ""),
            (json!(-1), false, "must be greater than or equal to 0"),
            (json!("5"), false, "a valid percent string must be"),
            (json!("x%"), true, "a valid percent string must be"),
            (json!("101%"), false, "must not be greater than 100%"),
            (json!("99999999999999999999%"), false, "must not be greater than 100%"),
        ] {
            let (object, mut errors) = (json!({"max": value}), Errors::new());
            let path = FieldPath::root("spec");
            let amount = IntOrPercent::checked(&object, "max", &path, &mut errors);
            amount.at_most_all(&path.child("max"), &mut errors);
            assert_eq!(amount.is_zero(), zero, "{object}");
            assert_eq!(errors.is_empty(), expect.is_empty(), "{object}");
            assert!(errors.iter().all(|error| error.detail.starts_with(expect)), "{object}");
        }
    }
}
