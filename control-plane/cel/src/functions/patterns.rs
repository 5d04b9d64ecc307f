//! The regular expression functions. They use Go's syntax, and match in time linear in the text.

use std::ops::Range;

use super::Row;
use crate::cost::CostRule;
use crate::cost_tracker::CostTracker;
use crate::error::Error;
use crate::regexp::{Regexp, RegexpError};
use crate::value::{Text, Value};

pub(super) const ROWS: &[Row] = &[
    ("matches", CostRule::Match, matches, &["(string, string): bool", "string.(string): bool"]),
    ("find", CostRule::Match, find, &["string.(string): string"]),
    ("findAll", CostRule::Match, find_all, &["string.(string): list(string)", "string.(string, int): list(string)"]),
];

/// The maximum compiled size of one pattern. An expression may contain many patterns.
const MAX_SIZE: usize = 100_000;
/// The compiled size up to which a regular expression counts as small, as most do. A search with a small expression is charged fewer
/// evaluation steps for each byte of the text.
const SMALL_SIZE: usize = 1_000;
/// The number of evaluation steps that are charged for compiling a regular expression, per unit of its compiled size.
pub(crate) const STEPS_PER_SIZE: usize = 16;

/// The CEL function in which a compiled regular expression is used: `matches`, `find` or `findAll`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Pattern {
    Matches,
    Find,
    FindAll,
}

impl Pattern {
    pub(crate) fn of(function: &str) -> Option<Pattern> {
        match function {
            "matches" => Some(Pattern::Matches),
            "find" => Some(Pattern::Find),
            "findAll" => Some(Pattern::FindAll),
            _ => None,
        }
    }
}

/// Compiles a pattern in Go's syntax.
pub(crate) fn compile_pattern(pattern: &str) -> Result<Regexp, Error> {
    match Regexp::new(pattern).map_err(rejected)? {
        regexp if regexp.size() > MAX_SIZE => Err(rejected(RegexpError::TooLarge)),
        regexp => Ok(regexp),
    }
}

fn rejected(error: RegexpError) -> Error {
    error.to_string().into()
}

/// Runs the CEL function `matches`, `find` or `findAll` with the regular expression `compiled`. The expression's source text is also among
/// `arguments`, and is ignored.
pub(crate) fn match_pattern<'v>(
    pattern: Pattern,
    compiled: &Regexp,
    arguments: &[Value<'v>],
    tracker: &mut CostTracker,
) -> Result<Value<'v>, Error> {
    let (text, most) = match arguments {
        [Value::String(text), _] => (text, -1),
        [Value::String(text), _, Value::Int(most)] => (text, *most),
        _ => return Err(Error::no_such_overload()),
    };
    tracker.step(text.len() / 8 + 10)?;
    if !compiled.is_kept() {
        tracker.step(compiled.size() * STEPS_PER_SIZE)?;
    }
    let part = |found: Range<usize>| match text {
        Text::Borrowed(text) => Value::text(&text[found]),
        Text::Shared(_) => Value::text(text[found].to_owned()),
    };
    match pattern {
        Pattern::Matches => compiled.is_match(text).map(Value::Bool).map_err(rejected),
        Pattern::Find => {
            let found = compiled.find(text, 1).map_err(rejected)?.pop();
            Ok(found.map_or_else(|| Value::text(""), part))
        }
        Pattern::FindAll => {
            let most = usize::try_from(most).unwrap_or(usize::MAX);
            tracker.step(text.len())?;
            let found = compiled.find(text, most).map_err(rejected)?;
            Ok(Value::list(found.into_iter().map(part).collect()))
        }
    }
}

/// Compiles and applies a regular expression that is not a constant, but is computed while the CEL expression runs.
fn computed<'v>(pattern: Pattern, tracker: &mut CostTracker, arguments: &[Value<'v>]) -> Result<Value<'v>, Error> {
    let [Value::String(searched), Value::String(text), ..] = arguments else {
        return Err(Error::no_such_overload());
    };
    tracker.step(Regexp::steps_to_read(text))?;
    let compiled = compile_pattern(text).map_err(|error| match pattern {
        Pattern::Matches => error,
        Pattern::Find | Pattern::FindAll => format!("Illegal regex: {error}").into(),
    })?;
    // At worst each character is held against all of the pattern.
    let per_character = if compiled.size() > SMALL_SIZE { 256 } else { 8 };
    tracker.step(compiled.size() * STEPS_PER_SIZE + searched.len() * per_character)?;
    match_pattern(pattern, &compiled, arguments, tracker)
}

fn matches<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> Result<Value<'v>, Error> {
    computed(Pattern::Matches, tracker, arguments)
}

fn find<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> Result<Value<'v>, Error> {
    computed(Pattern::Find, tracker, arguments)
}

fn find_all<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> Result<Value<'v>, Error> {
    computed(Pattern::FindAll, tracker, arguments)
}
