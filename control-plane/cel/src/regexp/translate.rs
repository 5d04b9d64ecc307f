//! Translates Go's regular expression syntax to that of the `regex` crate, which differs in small ways. Errors have Go's messages.

use std::collections::HashSet;
use std::str::Chars;

use regex::escape;

/// The maximum count of a repetition, as in Go.
const MAX_REPEAT: u32 = 1000;
/// The cost, in CEL evaluation steps, of parsing one byte of a regular expression. `STEPS_PER_NAMED_CLASS` is the cost of parsing a Unicode
/// class such as `\pL`, which has hundreds of ranges.
const STEPS_PER_BYTE: usize = 16;
const STEPS_PER_NAMED_CLASS: usize = 20_000;
/// The cost, in CEL evaluation steps, of making a regular expression's character class case-insensitive if that class may contain all of
/// Unicode. It is high because every character of the class is looked up.
const STEPS_TO_FOLD_ALL: usize = 600_000;

/// Translates a regular expression from Go's syntax to that of the `regex` crate. Also returns the cost of parsing it, in steps.
///
/// # Errors
///
/// Fails for invalid syntax, with the same message as Go's `regexp` package.
pub(super) fn translate(pattern: &str) -> Result<(String, usize), String> {
    Translator::new(pattern).translate()
}

struct Translator<'p> {
    whole: &'p str,
    rest: Chars<'p>,
    out: String,
    open: usize,
    /// What came last in the regular expression: nothing, an element that can be repeated, or a repetition operator. This decides whether a
    /// repetition operator may follow.
    last: Last<'p>,
    /// The names of the character classes that the pattern has used so far and that were found to exist, so that each is checked only once.
    known: HashSet<&'p str>,
    /// Whether the case-insensitive flag `i` has occurred in the regular expression so far.
    ignores_case: bool,
    steps: usize,
}

#[derive(Clone, Copy, PartialEq)]
enum Last<'p> {
    Nothing,
    Something,
    Repetition(&'p str),
}

type TranslateResult = Result<(), String>;

fn problem(what: &str, where_: &str) -> String {
    format!("{what}: `{where_}`")
}

impl<'p> Translator<'p> {
    fn new(whole: &'p str) -> Self {
        Translator {
            whole,
            rest: whole.chars(),
            out: String::with_capacity(whole.len() + 16),
            open: 0,
            last: Last::Nothing,
            known: HashSet::new(),
            ignores_case: false,
            steps: whole.len() * STEPS_PER_BYTE,
        }
    }

    fn translate(mut self) -> Result<(String, usize), String> {
        loop {
            let here = self.rest.as_str();
            let Some(c) = self.rest.next() else {
                break;
            };
            match c {
                '\\' => self.escape(here)?,
                '[' => self.class(here)?,
                '(' => self.group(here)?,
                ')' if self.open == 0 => return Err(problem("unexpected )", self.whole)),
                ')' => {
                    self.open -= 1;
                    self.push(")");
                }
                '|' => {
                    self.out.push('|');
                    self.last = Last::Nothing;
                }
                '*' | '+' | '?' => self.repeat(here, 1, &c.to_string())?,
                '{' => self.counted(here)?,
                '^' | '$' | '.' => self.push(&c.to_string()),
                c => self.literal(c),
            }
        }
        match self.open {
            0 => Ok((self.out, self.steps)),
            _ => Err(problem("missing closing )", self.whole)),
        }
    }

    fn push(&mut self, text: &str) {
        self.out.push_str(text);
        self.last = Last::Something;
    }

    /// Adds `steps`, the cost of making a character class case-insensitive, to the cost of parsing the regular expression. It does nothing
    /// unless the flag `i` has occurred in the expression.
    fn may_fold(&mut self, steps: usize) {
        self.steps += usize::from(self.ignores_case) * steps;
    }

    fn literal(&mut self, c: char) {
        let mut buffer = [0; 4];
        let escaped = escape(c.encode_utf8(&mut buffer));
        self.push(&escaped);
    }

    /// Translates a repetition operator of a regular expression, such as `*` or `{2,3}`. `here` is the rest of the pattern, and its first
    /// `length` bytes are the operator. `operator` is the text to output in its place.
    fn repeat(&mut self, here: &'p str, length: usize, operator: &str) -> TranslateResult {
        let lazy = here[length..].starts_with('?');
        let text = &here[..length + usize::from(lazy)];
        match self.last {
            Last::Nothing => return Err(problem("missing argument to repetition operator", text)),
            Last::Repetition(before) => {
                let both = format!("{before}{text}");
                return Err(problem("invalid nested repetition operator", &both));
            }
            Last::Something => {}
        }
        self.out.push_str(operator);
        if lazy {
            self.rest.next();
            self.out.push('?');
        }
        self.last = Last::Repetition(text);
        Ok(())
    }

    /// Translates a counted repetition such as `{2,3}`. Anything else in braces is literal text.
    fn counted(&mut self, here: &'p str) -> TranslateResult {
        let inner = here[1..].split_once('}').map(|(inner, _)| inner);
        let Some((inner, (least, most))) = inner.and_then(|inner| Some((inner, bounds(inner)?))) else {
            self.literal('{');
            return Ok(());
        };
        let length = inner.len() + 2;
        if least > MAX_REPEAT || most.is_some_and(|most| most > MAX_REPEAT || most < least) {
            return Err(problem("invalid repeat count", &here[..length]));
        }
        self.rest = here[length..].chars();
        let operator = format!("{{{inner}}}");
        self.repeat(here, length, &operator)
    }

    fn group(&mut self, here: &'p str) -> TranslateResult {
        self.open += 1;
        self.last = Last::Nothing;
        let Some(flags) = here.strip_prefix("(?") else {
            self.out.push_str("(?:");
            return Ok(());
        };
        if let Some(named) = flags.strip_prefix("P<").or_else(|| flags.strip_prefix('<')) {
            let Some((name, rest)) = named.split_once('>') else {
                return Err(problem("invalid named capture", here));
            };
            let word = |c: char| c.is_ascii_alphanumeric() || c == '_';
            if name.is_empty() || !name.chars().all(word) {
                let capture = &here[..here.len() - rest.len()];
                return Err(problem("invalid named capture", capture));
            }
            self.rest = rest.chars();
            self.out.push_str("(?:");
            return Ok(());
        }
        self.flags(here, flags)
    }

    /// Translates a flag group such as `(?i)` or `(?s-m:`. Go allows a repeated flag, and a group without flags.
    fn flags(&mut self, here: &'p str, flags: &'p str) -> TranslateResult {
        let (mut on, mut off) = (String::new(), None::<String>);
        for (at, c) in flags.char_indices() {
            match c {
                'i' | 'm' | 's' | 'U' => {
                    on.retain(|flag| flag != c);
                    let list = off.as_mut().unwrap_or(&mut on);
                    list.retain(|flag| flag != c);
                    list.push(c);
                }
                '-' if off.is_none() => off = Some(String::new()),
                ':' | ')' if off.as_deref() != Some("") => {
                    self.ignores_case |= on.contains('i');
                    let off = off.map(|off| format!("-{off}")).unwrap_or_default();
                    if at > 0 || c == ':' {
                        self.out.push_str(&format!("(?{on}{off}{c}"));
                    }
                    self.rest = here[at + 3..].chars();
                    self.open -= usize::from(c == ')');
                    return Ok(());
                }
                c => {
                    let until = at + 2 + c.len_utf8();
                    let what = "invalid or unsupported Perl syntax";
                    return Err(problem(what, &here[..until]));
                }
            }
        }
        Err(problem("missing closing )", self.whole))
    }

    fn escape(&mut self, here: &'p str) -> TranslateResult {
        let Some(c) = self.rest.next() else {
            return Err(problem("trailing backslash at end of expression", ""));
        };
        match c {
            'b' => self.push(r"(?-u:\b)"),
            'B' => self.push(r"(?-u:\B)"),
            'A' | 'z' => self.push(&here[..2]),
            'C' => self.push("(?s:.)"),
            'Q' => {
                let text = self.rest.as_str();
                let (quoted, rest) = text.split_once(r"\E").unwrap_or((text, ""));
                self.rest = rest.chars();
                quoted.chars().for_each(|c| self.literal(c));
            }
            _ => match perl_class(c) {
                Some((inner, negated)) => {
                    let not = if negated { "^" } else { "" };
                    self.push(&format!("[{not}{inner}]"));
                }
                None => {
                    let one = self.escaped(here, c)?;
                    self.push(&one);
                }
            },
        }
        Ok(())
    }

    /// Translates an escape sequence of a regular expression that is valid both inside and outside a character class: a single character
    /// such as `\n`, or a Unicode class such as `\pL`.
    fn escaped(&mut self, here: &'p str, c: char) -> Result<String, String> {
        let invalid = |end: usize| problem("invalid escape sequence", &here[..end.min(here.len())]);
        match c {
            'a' => Ok(character(7)),
            't' => Ok(character(9)),
            'n' => Ok(character(10)),
            'v' => Ok(character(11)),
            'f' => Ok(character(12)),
            'r' => Ok(character(13)),
            'p' | 'P' => self.unicode_class(here),
            'x' => self.hexadecimal(here),
            '0'..='7' => {
                let digits: String = here[1..].chars().take(3).take_while(|d| ('0'..='7').contains(d)).collect();
                if c != '0' && digits.len() < 2 {
                    return Err(invalid(2));
                }
                self.rest = here[1 + digits.len()..].chars();
                let code = u32::from_str_radix(&digits, 8).map_err(|_| invalid(2))?;
                Ok(character(code))
            }
            c if c.is_ascii() && !c.is_ascii_alphanumeric() => Ok(character(c as u32)),
            c => Err(invalid(1 + c.len_utf8())),
        }
    }

    fn hexadecimal(&mut self, here: &'p str) -> Result<String, String> {
        let (digits, length) = match here[2..].strip_prefix('{') {
            Some(braced) => {
                let digits = braced.split_once('}').map_or("", |(digits, _)| digits);
                (digits, digits.len() + 4)
            }
            None => (here.get(2..4).unwrap_or_default(), 4),
        };
        let code = u32::from_str_radix(digits, 16).ok().and_then(char::from_u32);
        let Some(c) = code.filter(|_| !digits.starts_with('+')) else {
            return Err(problem("invalid escape sequence", here.get(..length).unwrap_or(here)));
        };
        self.rest = here[length..].chars();
        Ok(character(c as u32))
    }

    fn unicode_class(&mut self, here: &'p str) -> Result<String, String> {
        let name = match here[2..].strip_prefix('{') {
            Some(braced) => braced.split_once('}').map(|(name, _)| name.len() + 4),
            None => here[2..].chars().next().map(|c| 2 + c.len_utf8()),
        };
        let text = name.map_or(here, |length| &here[..length]);
        // Go also negates with `\p{^Greek}`.
        let translated = match (text.get(..4), text.get(4..)) {
            (Some(r"\p{^"), Some(rest)) => format!(r"\P{{{rest}"),
            (Some(r"\P{^"), Some(rest)) => format!(r"\p{{{rest}"),
            _ => text.to_owned(),
        };
        if name.is_none() || !self.knows(text, &translated) {
            return Err(problem("invalid character class range", text));
        }
        self.steps += STEPS_PER_NAMED_CLASS;
        self.may_fold(STEPS_TO_FOLD_ALL);
        self.rest = here[text.len()..].chars();
        Ok(translated)
    }

    /// Returns whether a character class called `name` exists. It finds out by trying to parse `used`, a regular expression that refers to
    /// that class.
    fn knows(&mut self, name: &'p str, used: &str) -> bool {
        let known = self.known.contains(name) || regex_syntax::parse(used).is_ok();
        if known {
            self.known.insert(name);
        }
        known
    }

    fn class(&mut self, here: &'p str) -> TranslateResult {
        self.out.push('[');
        if self.rest.as_str().starts_with('^') {
            self.rest.next();
            self.out.push('^');
        }
        let mut first = true;
        loop {
            let at = self.rest.as_str();
            let Some(c) = self.rest.next() else {
                return Err(problem("missing closing ]", here));
            };
            if c == ']' && !first {
                self.push("]");
                return Ok(());
            }
            first = false;
            if let Some(name) = at.strip_prefix("[:").and_then(|rest| rest.split_once(":]")) {
                let text = &at[..name.0.len() + 4];
                if !self.knows(text, &format!("[{text}]")) {
                    return Err(problem("invalid character class range", text));
                }
                self.may_fold(usize::from(text.contains('^')) * STEPS_TO_FOLD_ALL);
                self.out.push_str(text);
                self.rest = name.1.chars();
                continue;
            }
            if let Some((inner, negated)) = at.strip_prefix('\\').and_then(|rest| perl_class(rest.chars().next()?)) {
                self.rest.next();
                self.may_fold(usize::from(negated) * STEPS_TO_FOLD_ALL);
                let text = if negated { format!("[^{inner}]") } else { inner.to_owned() };
                self.out.push_str(&text);
                continue;
            }
            self.range(at, c)?;
        }
    }

    /// Translates one item of a regular expression's character class: a single character, or a range such as `a-z`.
    fn range(&mut self, at: &'p str, c: char) -> TranslateResult {
        let low = self.class_character(at, c)?;
        self.out.push_str(&low);
        let after = self.rest.as_str();
        // Behind a class of Unicode, a dash is itself.
        let is_range = code(&low).is_some() && after.starts_with('-') && after.len() > 1;
        if !is_range || after[1..].starts_with(']') {
            return Ok(());
        }
        self.rest.next();
        let here = self.rest.as_str();
        let next = self.rest.next().unwrap_or_default();
        let high = self.class_character(here, next)?;
        let text = &at[..at.len() - self.rest.as_str().len()];
        let width = code(&high).zip(code(&low));
        let Some(width) = width.and_then(|(high, low)| high.checked_sub(low)) else {
            return Err(problem("invalid character class range", text));
        };
        self.may_fold(width as usize / 2);
        self.out.push('-');
        self.out.push_str(&high);
        Ok(())
    }

    fn class_character(&mut self, at: &'p str, c: char) -> Result<String, String> {
        if c != '\\' {
            return Ok(character(c as u32));
        }
        match self.rest.next() {
            Some(c) => self.escaped(at, c),
            None => Err(problem("trailing backslash at end of expression", "")),
        }
    }
}

/// Formats a code point as the regular expression escape `\x{HEX}`, which matches that character both inside and outside a character class.
fn character(code: u32) -> String {
    format!("\\x{{{code:x}}}")
}

/// Parses a regular expression escape of the form `\x{HEX}`, as [`character`] writes it, and returns its code point.
fn code(text: &str) -> Option<u32> {
    u32::from_str_radix(text.strip_prefix("\\x{")?.strip_suffix('}')?, 16).ok()
}

/// Returns the explicit class for `\d`, `\s` or `\w` and whether it is negated. In Go these classes match only ASCII.
fn perl_class(c: char) -> Option<(&'static str, bool)> {
    let inner = match c.to_ascii_lowercase() {
        'd' => "0-9",
        's' => r"\t\n\f\r\x20",
        'w' => "0-9A-Za-z_",
        _ => return None,
    };
    Some((inner, c.is_ascii_uppercase()))
}

/// Parses the bounds of a counted repetition: `2`, `2,` or `2,3`.
fn bounds(inner: &str) -> Option<(u32, Option<u32>)> {
    let number = |text: &str| {
        let digits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
        digits.then(|| text.parse().unwrap_or(u32::MAX))
    };
    match inner.split_once(',') {
        None => number(inner).map(|count| (count, Some(count))),
        Some((least, "")) => Some((number(least)?, None)),
        Some((least, most)) => Some((number(least)?, Some(number(most)?))),
    }
}
