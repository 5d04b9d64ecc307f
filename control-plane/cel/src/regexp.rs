//! Regular expressions in Go's syntax (RE2), for `pattern` in schemas and for CEL's functions.
//!
//! Matching takes time in proportion to the length of the text. When an expression is parsed, it is validated and its compiled size is
//! estimated. It is compiled when it is first used. One size limit applies to all compiled expressions that the process caches.

mod alphabet;
mod translate;

use std::borrow::Cow;
use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use regex::{Regex, RegexBuilder};
use regex_syntax::hir::{Class, Hir, HirKind};
use regex_syntax::utf8::Utf8Sequences;

use alphabet::Alphabet;

/// The maximum length of a regular expression, in bytes. It is limited because the parser scans ahead to the end of the expression for some
/// constructs.
const MAX_LENGTH: usize = 64 << 10;
/// The maximum number of steps for parsing one regular expression. A step takes about ten nanoseconds.
const MAX_STEPS: usize = 100_000_000;
/// The maximum size of one regular expression: roughly the number of states of its automaton, at about fifty bytes each.
const MAX_SIZE: usize = 500_000;
/// The fixed overhead that is added to the size of every regular expression.
const BASE_SIZE: usize = 200;
/// The maximum total size of the cached compiled expressions. Further expressions are compiled for each use.
const CACHED_SIZE_LIMIT: usize = 4_000_000;
/// The size limit in bytes that is passed to the regular expression compiler. It is only a safeguard, well above what an expression of
/// [`MAX_SIZE`] needs.
const MAX_COMPILED_BYTES: usize = 64 << 20;
/// The number of bytes of per-thread match cache that a regular expression may use for each unit of its size, which is roughly its number
/// of automaton states. The total is capped at `MAX_CACHE_BYTES`.
const CACHE_BYTES_PER_SIZE: usize = 256;
const MAX_CACHE_BYTES: usize = 512 << 10;

static CACHED_SIZE: AtomicUsize = AtomicUsize::new(0);

/// The reason why a string is not a valid regular expression, with Go's error message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RegexpError {
    #[error("error parsing regexp: {0}")]
    Syntax(String),
    #[error("error parsing regexp: expression too large")]
    TooLarge,
}

/// A valid regular expression.
#[derive(Debug)]
pub struct Regexp {
    /// The expression, translated to the syntax of the `regex` crate.
    translated: Box<str>,
    size: usize,
    kept: OnceLock<Option<Compiled>>,
}

#[derive(Debug)]
struct Compiled {
    regex: Regex,
    alphabet: Option<Alphabet>,
}

impl Regexp {
    /// Parses a regular expression in Go's syntax, and estimates its compiled size.
    ///
    /// # Errors
    ///
    /// Fails for invalid syntax, or for an expression that exceeds the limits.
    pub fn new(pattern: &str) -> Result<Regexp, RegexpError> {
        let (translated, _) = translated(pattern)?;
        let (expression, alphabet) = parse(&translated)?;
        let table = alphabet.map_or(0, |alphabet| alphabet.bytes() / 50);
        match states(&expression).saturating_add(BASE_SIZE + table) {
            size @ ..=MAX_SIZE => Ok(Regexp { translated: translated.into(), size, kept: OnceLock::new() }),
            _ => Err(RegexpError::TooLarge),
        }
    }

    /// Estimates the work that [`Regexp::new`] would do for `pattern`, in steps of about ten nanoseconds. The estimate itself takes time
    /// linear in the pattern's length.
    pub fn steps_to_read(pattern: &str) -> usize {
        translated(pattern).map_or(pattern.len(), |(_, steps)| steps)
    }

    /// Returns the expression's size, roughly the number of states of its automaton, as a measure of the time and memory that compiling
    /// takes.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Returns whether the compiled form is cached, so that the next match needs no compilation.
    pub(crate) fn is_kept(&self) -> bool {
        self.kept().is_some()
    }

    /// Returns whether the expression matches anywhere in `text`.
    ///
    /// # Errors
    ///
    /// Fails if the compiled expression turns out larger than its measured size.
    pub fn is_match(&self, text: &str) -> Result<bool, RegexpError> {
        self.search(text, Regex::is_match)
    }

    /// Returns the byte ranges of the first matches, up to `most` of them.
    pub(crate) fn find(&self, text: &str, most: usize) -> Result<Vec<Range<usize>>, RegexpError> {
        self.search(text, |regex, text| {
            let found = regex.find_iter(text).take(most);
            found.map(|found| found.range()).collect()
        })
    }

    fn search<T>(&self, text: &str, search: impl Fn(&Regex, &str) -> T) -> Result<T, RegexpError> {
        let with = |compiled: &Compiled| {
            let alphabet = compiled.alphabet.as_ref();
            let text = alphabet.map_or(Cow::Borrowed(text), |alphabet| alphabet.text(text));
            search(&compiled.regex, &text)
        };
        match self.kept() {
            Some(compiled) => Ok(with(compiled)),
            None => Ok(with(&self.compile()?)),
        }
    }

    fn kept(&self) -> Option<&Compiled> {
        let has_capacity = || CACHED_SIZE.load(Ordering::Relaxed) + self.size <= CACHED_SIZE_LIMIT;
        if self.kept.get().is_none() && !has_capacity() {
            return None;
        }
        let keep = || {
            CACHED_SIZE.fetch_add(self.size, Ordering::Relaxed);
            self.compile().ok()
        };
        self.kept.get_or_init(keep).as_ref()
    }

    fn compile(&self) -> Result<Compiled, RegexpError> {
        let (expression, alphabet) = parse(&self.translated)?;
        let source = match alphabet {
            Some(_) => Cow::Owned(expression.to_string()),
            None => Cow::Borrowed(&*self.translated),
        };
        let regex = RegexBuilder::new(&source)
            .size_limit(MAX_COMPILED_BYTES)
            .dfa_size_limit((self.size * CACHE_BYTES_PER_SIZE).min(MAX_CACHE_BYTES))
            .build()
            .map_err(|_| RegexpError::TooLarge)?;
        Ok(Compiled { regex, alphabet })
    }
}

impl Drop for Regexp {
    fn drop(&mut self) {
        if self.kept.get().is_some() {
            CACHED_SIZE.fetch_sub(self.size, Ordering::Relaxed);
        }
    }
}

/// Translates a regular expression into the syntax of the `regex` crate. Returns the translation, and the cost of parsing it as a number of
/// steps.
fn translated(pattern: &str) -> Result<(String, usize), RegexpError> {
    if pattern.len() > MAX_LENGTH {
        return Err(RegexpError::TooLarge);
    }
    match translate::translate(pattern).map_err(RegexpError::Syntax)? {
        (_, steps) if steps > MAX_STEPS => Err(RegexpError::TooLarge),
        translated => Ok(translated),
    }
}

/// Parses a regular expression that was translated to the `regex` crate's syntax. If it has large Unicode classes, it is made smaller by
/// merging the characters that it treats alike, and the `Alphabet` for that is returned too. A translated expression can fail only by being
/// nested too deeply.
fn parse(translated: &str) -> Result<(Hir, Option<Alphabet>), RegexpError> {
    let expression = regex_syntax::parse(translated).map_err(|_| RegexpError::TooLarge)?;
    Ok(match Alphabet::of(&expression) {
        Some(alphabet) => (alphabet.expression(&expression), Some(alphabet)),
        None => (expression, None),
    })
}

fn states(expression: &Hir) -> usize {
    match expression.kind() {
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Class(Class::Unicode(class)) => {
            let sequences = class.iter().flat_map(|r| Utf8Sequences::new(r.start(), r.end()));
            // Ranges of ASCII share one state, and take a few bytes each.
            let (ascii, wide): (Vec<_>, Vec<_>) = sequences.partition(|bytes| bytes.len() == 1);
            1 + ascii.len() / 4 + wide.iter().map(|bytes| bytes.len()).sum::<usize>()
        }
        HirKind::Repetition(repetition) => {
            let times = repetition.max.unwrap_or(repetition.min).max(1) as usize;
            states(&repetition.sub).saturating_add(1).saturating_mul(times)
        }
        other => other.subs().iter().map(states).fold(1, usize::saturating_add),
    }
}

#[cfg(test)]
mod tests;
