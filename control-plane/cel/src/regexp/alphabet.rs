//! Reduces Unicode to the characters that one regular expression can distinguish, so that the compiled expression stays small.
//!
//! The `regex` crate matches bytes. It expands `\pL` to thousands of states, and does so again for each repetition, so that `\pL{253}`
//! takes tens of megabytes where Go needs 253 instructions. But an expression treats most characters alike. This module replaces each group
//! of such characters with one representative, the stand-in, both in the expression and in the text. A stand-in has the same UTF-8 length
//! as the characters that it replaces, and ASCII is left unchanged, so offsets and word boundaries do not change.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};

use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, Hir, HirKind, Repetition};

/// The first code points that take two, three and four bytes in UTF-8.
const WIDTHS: [u32; 3] = [0x80, 0x800, 0x1_0000];
/// The first code point after the UTF-16 surrogate range.
const AFTER_SURROGATES: u32 = 0xE000;
/// The number of non-ASCII ranges from which a character class counts as large. A regular expression with a large class is optimized by
/// replacing each group of characters that it cannot distinguish with one representative.
const MANY_RANGES: usize = 8;
/// The maximum number of distinct non-ASCII characters and character classes in a regular expression that is optimized by merging the
/// characters that it treats alike. The work of that optimization grows with their number times the number of their ranges.
const MAX_SETS: usize = 512;

/// A set of non-ASCII characters, as half-open ranges of code points.
type Set = Vec<(u32, u32)>;

/// The reduced alphabet of one regular expression. It maps each non-ASCII character to a stand-in that represents all characters that the
/// expression treats alike.
#[derive(Debug)]
pub(super) struct Alphabet {
    /// The table that maps each character to a representative of all characters that the regular expression treats alike. Each entry holds
    /// the first code point of a range and that range's representative. The entries are in ascending order.
    runs: Box<[(u32, char)]>,
}

impl Alphabet {
    /// Builds a reduced alphabet for a regular expression, in which each group of characters that the expression treats alike is replaced
    /// by one character. Returns `None` if the expression has no large character class, so that it needs no such alphabet, or if it has
    /// more than `MAX_SETS` distinct non-ASCII characters and classes.
    pub(super) fn of(expression: &Hir) -> Option<Alphabet> {
        let mut sets = BTreeSet::new();
        collect(expression, &mut sets);
        if sets.len() > MAX_SETS || sets.iter().all(|set| set.len() < MANY_RANGES) {
            return None;
        }
        let bounds = sets.iter().flatten().flat_map(|(from, to)| [*from, *to]);
        let starts: BTreeSet<u32> = bounds.chain(WIDTHS).collect();
        let is_character = |start: &u32| char::from_u32(*start).is_some();
        let starts: Vec<u32> = starts.into_iter().filter(is_character).collect();
        // Each set splits the groups that it covers in part.
        let mut groups: Vec<usize> = starts.iter().map(|start| width(*start)).collect();
        let mut known = WIDTHS.len();
        for set in &sets {
            let mut split = HashMap::new();
            for (from, to) in set {
                let [from, to] = [from, to].map(|end| starts.partition_point(|start| start < end));
                for group in &mut groups[from..to] {
                    let next = known + split.len();
                    *group = *split.entry(*group).or_insert(next);
                }
            }
            known += split.len();
        }
        let (mut stand_ins, mut free) = (HashMap::new(), WIDTHS);
        let mut runs = Vec::with_capacity(starts.len());
        for (start, group) in starts.into_iter().zip(groups) {
            let code = *stand_ins.entry(group).or_insert_with(|| {
                free[width(start)] += 1;
                free[width(start)] - 1
            });
            runs.push((start, char::from_u32(code)?));
        }
        Some(Alphabet { runs: runs.into() })
    }

    /// Returns the alphabet's memory size in bytes.
    pub(super) fn bytes(&self) -> usize {
        size_of_val(&*self.runs)
    }

    /// Returns the index in the table `runs` of the character range that contains `code`, a non-ASCII code point.
    fn run(&self, code: u32) -> usize {
        self.runs.partition_point(|(start, _)| *start <= code) - 1
    }

    /// Returns `text` with each non-ASCII character replaced by its stand-in: the one character that represents all those that the regular
    /// expression treats alike.
    pub(super) fn text<'t>(&self, text: &'t str) -> Cow<'t, str> {
        if text.is_ascii() {
            return Cow::Borrowed(text);
        }
        let stand_in = |c: char| {
            if c.is_ascii() { c } else { self.runs[self.run(c.into())].1 }
        };
        Cow::Owned(text.chars().map(stand_in).collect())
    }

    /// Rewrites the regular expression `expression` for the reduced alphabet. Each character in it is replaced by the one character that
    /// represents its group of equivalent characters.
    pub(super) fn expression(&self, expression: &Hir) -> Hir {
        let all = |parts: &[Hir]| -> Vec<Hir> { parts.iter().map(|part| self.expression(part)).collect() };
        match expression.kind() {
            HirKind::Literal(literal) => {
                let text = String::from_utf8_lossy(&literal.0);
                Hir::literal(self.text(&text).as_bytes())
            }
            HirKind::Class(Class::Unicode(class)) => Hir::class(Class::Unicode(self.class(class))),
            HirKind::Repetition(repetition) => {
                Hir::repetition(Repetition { sub: Box::new(self.expression(&repetition.sub)), ..*repetition })
            }
            HirKind::Capture(capture) => self.expression(&capture.sub),
            HirKind::Concat(parts) => Hir::concat(all(parts)),
            HirKind::Alternation(parts) => Hir::alternation(all(parts)),
            HirKind::Empty | HirKind::Look(_) | HirKind::Class(Class::Bytes(_)) => expression.clone(),
        }
    }

    fn class(&self, class: &ClassUnicode) -> ClassUnicode {
        let ascii = class.iter().filter(|range| range.start().is_ascii());
        let ascii = ascii.map(|range| ClassUnicodeRange::new(range.start(), range.end().min('\x7f')));
        let runs = beyond_ascii(class).into_iter();
        let runs = runs.flat_map(|(from, to)| &self.runs[self.run(from)..=self.run(to - 1)]);
        let stand_ins: BTreeSet<char> = runs.map(|(_, stand_in)| *stand_in).collect();
        let stand_ins = stand_ins.into_iter().map(|c| ClassUnicodeRange::new(c, c));
        ClassUnicode::new(ascii.chain(stand_ins))
    }
}

/// Returns the index into [`WIDTHS`] for a non-ASCII code point: 0, 1 or 2 if it takes two, three or four bytes in UTF-8.
fn width(code: u32) -> usize {
    WIDTHS.partition_point(|first| *first <= code) - 1
}

/// Converts an inclusive range of characters to a half-open range of non-ASCII code points.
fn half_open(first: char, last: char) -> (u32, u32) {
    let end = match last {
        '\u{D7FF}' => AFTER_SURROGATES,
        last => u32::from(last) + 1,
    };
    (u32::from(first).max(WIDTHS[0]), end)
}

fn beyond_ascii(class: &ClassUnicode) -> Set {
    let ranges = class.iter().filter(|range| !range.end().is_ascii());
    ranges.map(|range| half_open(range.start(), range.end())).collect()
}

fn collect(expression: &Hir, sets: &mut BTreeSet<Set>) {
    match expression.kind() {
        HirKind::Literal(literal) => {
            let text = String::from_utf8_lossy(&literal.0);
            let wide = text.chars().filter(|c| !c.is_ascii());
            sets.extend(wide.map(|c| vec![half_open(c, c)]));
        }
        HirKind::Class(Class::Unicode(class)) => drop(sets.insert(beyond_ascii(class))),
        other => other.subs().iter().for_each(|part| collect(part, sets)),
    }
}
