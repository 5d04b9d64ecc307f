//! An expression's source text and its errors, formatted as upstream formats them.
//!
//! Upstream: `vendor/github.com/google/cel-go/common/source.go`.

use std::fmt;

/// An offset from the start of the source, in characters, or `None` for no particular place.
pub(crate) type Position = Option<u32>;

/// The maximum number of errors that are reported for one expression.
const MAX_ISSUES: usize = 100;
/// The maximum length of a source line that an error message quotes.
const MAX_LINE: usize = 16_384;

/// The errors of an expression, each formatted as `ERROR: <input>:1:3: …` with the source line and a marker below it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Issues {
    reported: Vec<Issue>,
    more: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Issue {
    /// The line and column, both counted from 1. An empty source is reported at column 0.
    position: Option<(usize, usize)>,
    message: String,
    line: Option<String>,
}

impl Issues {
    /// Returns the message of the first error, without its position.
    pub(crate) fn first_message(&self) -> &str {
        self.reported.first().map_or("", |issue| &issue.message)
    }
}

impl std::error::Error for Issues {}

/// The source text of an expression, which collects the errors of parsing and checking it.
pub(crate) struct Source<'t> {
    text: &'t str,
    found: Vec<(Position, String)>,
}

impl<'t> Source<'t> {
    pub(crate) fn new(text: &'t str) -> Source<'t> {
        Source { text, found: Vec::new() }
    }

    pub(crate) fn text(&self) -> &'t str {
        self.text
    }

    pub(crate) fn report(&mut self, position: Position, message: impl Into<String>) {
        self.found.push((position, message.into()));
    }

    /// Returns whether the limit of reported errors is reached.
    pub(crate) fn is_full(&self) -> bool {
        self.found.len() >= MAX_ISSUES
    }

    pub(crate) fn is_fine(&self) -> bool {
        self.found.is_empty()
    }

    /// Returns all errors that were found, in source order.
    pub(crate) fn issues(&self) -> Result<(), Issues> {
        if self.found.is_empty() {
            return Ok(());
        }
        let mut reported: Vec<Issue> = self.found.iter().take(MAX_ISSUES).map(|found| self.show(found)).collect();
        reported.sort_by_key(|issue| issue.position);
        Err(Issues { reported, more: self.found.len().saturating_sub(MAX_ISSUES) })
    }

    fn show(&self, (position, message): &(Position, String)) -> Issue {
        let message = message.clone();
        let Some(position) = *position else {
            return Issue { position: None, message, line: None };
        };
        let mut left = position as usize;
        let mut number = 1;
        let mut lines = self.text.split('\n').peekable();
        while let Some(line) = lines.next() {
            let length = line.chars().count();
            if left <= length || lines.peek().is_none() {
                let shown = (line.len() <= MAX_LINE).then(|| line.replace('\t', " "));
                let empty = self.text.is_empty();
                return Issue {
                    position: Some((number, if empty { 0 } else { left + 1 })),
                    message,
                    line: shown.filter(|_| !empty),
                };
            }
            left -= length + 1;
            number += 1;
        }
        Issue { position: None, message, line: None }
    }
}

impl fmt::Display for Issues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, issue) in self.reported.iter().enumerate() {
            if index > 0 {
                f.write_str("\n")?;
            }
            issue.fmt(f)?;
        }
        if self.more > 0 {
            write!(f, "\n{} more errors were truncated", self.more)?;
        }
        Ok(())
    }
}

impl fmt::Display for Issue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((line, column)) = self.position else {
            return write!(f, "ERROR: <input>:-1:0: {}", self.message);
        };
        write!(f, "ERROR: <input>:{line}:{column}: {}", self.message)?;
        let Some(text) = &self.line else {
            return Ok(());
        };
        write!(f, "\n | {text}\n | ")?;
        // Below a character that takes several bytes stands a wide mark.
        let mut characters = text.chars();
        for _ in 1..column {
            match characters.next() {
                Some(character) if !character.is_ascii() => f.write_str("\u{ff0e}")?,
                Some(_) => f.write_str(".")?,
                None => break,
            }
        }
        f.write_str(match characters.next() {
            Some(character) if !character.is_ascii() => "\u{ff3e}",
            _ => "^",
        })
    }
}
