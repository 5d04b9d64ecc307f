//! Validates numbers against a schema: the value range of their format, their minimum and maximum, and `multipleOf`. As in upstream,
//! integers are compared as integers and not as floats.

use serde_json::{Number, Value};

use super::Checker;
use crate::go::float_text;
use crate::schema::compiled::{Check, Types};
use crate::schema::format::Format;

/// The largest integer that every JSON parser represents exactly.
const MAX_SAFE: f64 = 9_007_199_254_740_991.0;

/// Returns whether a float is an integer, within a small tolerance for rounding errors.
pub(super) fn is_whole(number: f64) -> bool {
    const TOLERANCE: f64 = 1e-9;
    if !number.is_finite() || number.abs() > MAX_SAFE {
        return false;
    }
    let whole = number.trunc();
    number == whole || whole != 0.0 && (number - whole).abs() / (number.abs() + whole.abs()) < TOLERANCE
}

/// Returns whether a value equals `choice`, one entry of a schema's `enum`. Numbers are converted to the choice's type first.
pub(super) fn is_choice(value: &Value, choice: &Value) -> bool {
    match (value, choice) {
        (Value::Null, _) => false,
        (Value::Number(value), Value::Number(choice)) => match (value.as_i64(), choice.as_i64()) {
            (Some(value), Some(choice)) => value == choice,
            (None, Some(choice)) => value.as_f64().is_some_and(|value| value as i64 == choice),
            _ => value.as_f64() == choice.as_f64(),
        },
        _ => value == choice,
    }
}

impl Checker<'_, '_, '_> {
    fn type_and_format(&self) -> (Types, Option<Format>) {
        match self.node.types {
            types @ (Types::INTEGER | Types::NUMBER) => (types, self.node.format),
            _ => (Types::ANY, None),
        }
    }

    /// Returns whether a number fits the schema's type and format without loss, and records a failure if not.
    fn in_range(&mut self, number: &Number, what: &str) -> bool {
        let (types, format) = self.type_and_format();
        let float = number.as_f64().unwrap_or_default();
        let integer = number.as_i64().or_else(|| {
            let whole = float.fract() == 0.0 && float.abs() < i64::MAX as f64;
            whole.then_some(float as i64)
        });
        let fits = match (types, format) {
            (Types::INTEGER, Some(Format::Int32)) => integer.is_some_and(|n| i32::try_from(n).is_ok()),
            (Types::INTEGER, _) => integer.is_some(),
            (_, Some(Format::Float)) => (float as f32).is_finite(),
            _ => true,
        };
        if !fits {
            let type_name = types.name();
            self.whole(|path| match format {
                Some(format) => {
                    let format = format.name();
                    format!("{what} value must be of type {type_name} with format {format} in {path}")
                }
                None => {
                    format!("{what} value must be of type {type_name} (default format) in {path}")
                }
            });
        }
        fits
    }

    pub(super) fn number_range(&mut self, number: &Number) {
        self.in_range(number, "Checked");
    }

    fn limit_in_range(&mut self, limit: f64, what: &str) -> bool {
        Number::from_f64(limit).is_none_or(|limit| self.in_range(&limit, what))
    }

    pub(super) fn number(&mut self, check: &Check) {
        let Value::Number(number) = self.value else {
            return;
        };
        match *check {
            Check::MultipleOf(factor) => self.multiple(number, factor),
            Check::Minimum { limit, exclusive } => {
                let native = self.limit_in_range(limit, "Minimum boundary");
                let (order, text) = compare(number, limit, native);
                if order.is_lt() || exclusive && order.is_eq() {
                    let or_equal = if exclusive { "" } else { "or equal to " };
                    self.invalid(&format!("should be greater than {or_equal}{text}"));
                }
            }
            Check::Maximum { limit, exclusive } => {
                let native = self.limit_in_range(limit, "Maximum boundary");
                let (order, text) = compare(number, limit, native);
                if order.is_gt() || exclusive && order.is_eq() {
                    let or_equal = if exclusive { "" } else { "or equal to " };
                    self.invalid(&format!("should be less than {or_equal}{text}"));
                }
            }
            _ => {}
        }
    }

    fn multiple(&mut self, number: &Number, factor: f64) {
        let native = self.limit_in_range(factor, "MultipleOf");
        let (fits, positive, text) = match number.as_i64().filter(|_| native) {
            Some(number) => {
                let factor = factor as i64;
                (factor > 0 && number % factor == 0, factor > 0, factor.to_string())
            }
            None => {
                let number = number.as_f64().unwrap_or_default();
                let times = if factor < 1.0 { 1.0 / factor * number } else { number / factor };
                (factor > 0.0 && is_whole(times), factor > 0.0, float_text(factor))
            }
        };
        if !positive {
            self.invalid(&format!("factor MultipleOf must be positive: {text}"));
        } else if !fits {
            self.invalid(&format!("should be a multiple of {text}"));
        }
    }
}

/// Compares `number` with `limit`, and also returns the limit formatted for messages. They are compared as integers if `native` is set and
/// the number is an integer, and as floats otherwise.
fn compare(number: &Number, limit: f64, native: bool) -> (std::cmp::Ordering, String) {
    match number.as_i64().filter(|_| native) {
        Some(number) => (number.cmp(&(limit as i64)), (limit as i64).to_string()),
        None => {
            let number = number.as_f64().unwrap_or_default();
            (number.total_cmp(&limit), float_text(limit))
        }
    }
}
