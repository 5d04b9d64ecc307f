//! The errors of evaluating an expression.
//!
//! Upstream: `vendor/github.com/google/cel-go/common/types/err.go`.

use std::borrow::Cow;

/// An error in the evaluation of a CEL expression. Its message is the same as upstream's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: ErrorKind,
    message: Cow<'static, str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The expression cannot be evaluated for these values.
    Evaluation,
    /// The evaluation exceeded the cost limit of a single evaluation.
    Cost,
    /// The budget shared by all evaluations is exhausted, so no further evaluation should run.
    Budget,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<Cow<'static, str>>) -> Error {
        Error { kind, message: message.into() }
    }

    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns the error for a function or operator that does not accept the types of its operands.
    pub(crate) fn no_such_overload() -> Error {
        "no such overload".into()
    }
}

impl From<&'static str> for Error {
    fn from(message: &'static str) -> Error {
        Error::new(ErrorKind::Evaluation, message)
    }
}

impl From<String> for Error {
    fn from(message: String) -> Error {
        Error::new(ErrorKind::Evaluation, message)
    }
}
