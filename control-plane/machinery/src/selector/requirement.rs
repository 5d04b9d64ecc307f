//! One requirement of a label selector: a key, an operator, values.

use std::fmt;

use component_helpers::Operator;
use serde_json::Value;

use super::{LabelLookup, SelectorError};
use crate::names::{label_value_errors, qualified_name_errors};
use crate::status::{FieldError, FieldErrors, FieldPath, aggregate_message};

/// One requirement of a label selector, such as `tier in (a,b)`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Requirement {
    key: String,
    operator: Operator,
    values: Vec<String>,
}

impl Requirement {
    /// Creates a requirement after validating its key, its values and the number of values.
    ///
    /// # Errors
    ///
    /// Returns all violations in one message, formatted like upstream's aggregate errors.
    pub fn new(key: String, operator: Operator, values: Vec<String>) -> Result<Requirement, SelectorError> {
        let mut errors = FieldErrors::new();
        let wrong = qualified_name_errors(&key);
        if !wrong.is_empty() {
            errors.push(FieldError::invalid(&FieldPath::root("key"), key.as_str(), wrong.join("; ")));
        }
        let path = FieldPath::root("values");
        let list = || Value::from(values.clone());
        match operator {
            Operator::In | Operator::NotIn if values.is_empty() => {
                errors.push(FieldError::invalid(
                    &path,
                    list(),
                    "for 'in', 'notin' operators, values set can't be empty",
                ));
            }
            Operator::Equals | Operator::DoubleEquals | Operator::NotEquals if values.len() != 1 => {
                errors.push(FieldError::invalid(&path, list(), "exact-match compatibility requires one single value"));
            }
            Operator::Exists | Operator::DoesNotExist if !values.is_empty() => {
                let detail = "values set must be empty for exists and does not exist";
                errors.push(FieldError::invalid(&path, list(), detail));
            }
            Operator::GreaterThan | Operator::LessThan => check_numbers(&path, &values, &mut errors),
            _ => {}
        }
        for (i, value) in values.iter().enumerate() {
            if errors.is_full() {
                break;
            }
            let wrong = label_value_errors(value);
            if !wrong.is_empty() {
                let element = path.index(i);
                errors.push(FieldError::invalid(&element.key(&key), value.as_str(), wrong.join("; ")));
            }
        }
        if errors.is_empty() {
            return Ok(Requirement { key, operator, values });
        }
        Err(SelectorError(aggregate_message(&errors)))
    }

    pub fn key(&self) -> &str {
        &self.key
    }

    pub fn operator(&self) -> Operator {
        self.operator
    }

    pub fn values(&self) -> &[String] {
        &self.values
    }

    /// Returns whether the labels satisfy this requirement. Negative operators are satisfied if the key is absent.
    pub fn matches(&self, labels: &(impl LabelLookup + ?Sized)) -> bool {
        let values = self.values.iter().map(String::as_str);
        self.operator.matches(labels.label(&self.key), values)
    }
}

fn check_numbers(path: &FieldPath<'_>, values: &[String], errors: &mut FieldErrors) {
    if values.len() != 1 {
        let detail = "for 'Gt', 'Lt' operators, exactly one value is required";
        errors.push(FieldError::invalid(path, Value::from(values.to_vec()), detail));
    }
    for (i, value) in values.iter().enumerate() {
        if value.parse::<i64>().is_err() {
            let detail = "for 'Gt', 'Lt' operators, the value must be an integer";
            errors.push(FieldError::invalid(&path.index(i), value.as_str(), detail));
        }
    }
}

impl fmt::Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut values = self.values.clone();
        values.sort();
        let values = values.join(",");
        match self.operator {
            Operator::Exists => f.write_str(&self.key),
            Operator::DoesNotExist => write!(f, "!{}", self.key),
            Operator::Equals => write!(f, "{}={values}", self.key),
            Operator::DoubleEquals => write!(f, "{}=={values}", self.key),
            Operator::NotEquals => write!(f, "{}!={values}", self.key),
            Operator::In => write!(f, "{} in ({values})", self.key),
            Operator::NotIn => write!(f, "{} notin ({values})", self.key),
            Operator::GreaterThan => write!(f, "{}>{values}", self.key),
            Operator::LessThan => write!(f, "{}<{values}", self.key),
        }
    }
}
