//! The CoreDNS directive `rewrite name`. A response always has the name that the client originally asked for, as with the option `answer
//! auto`.

use hickory_proto::rr::Name;
use regex::Regex;

use super::{ConfigError, Context, Directive, name, text};

const USAGE: &str = "rewrite [continue|stop] name [exact|prefix|suffix|substring|regex] FROM TO [answer auto]";

#[derive(Debug)]
enum Pattern {
    Exact(String),
    Prefix(String),
    Suffix(String),
    Substring(String),
    Regex(Regex),
}

#[derive(Debug)]
pub(super) struct Rewrite {
    from: Pattern,
    to: String,
    /// Whether the later DNS rewrite rules are skipped after this one has matched a query.
    pub(super) is_last: bool,
}

fn dotted(word: &str) -> String {
    format!("{}.", word.trim_end_matches('.').to_ascii_lowercase())
}

impl Rewrite {
    pub(super) fn read(directive: &Directive, context: &mut Context<'_>) -> Result<Rewrite, ConfigError> {
        let mut words = directive.arguments();
        words.extend(directive.block.iter().flat_map(Directive::words));
        let (is_last, words) = match words.as_slice() {
            ["continue", rest @ ..] => (false, rest),
            ["stop", rest @ ..] | rest => (true, rest),
        };
        let lower = |word: &str| word.to_ascii_lowercase();
        let (from, to, mut rest) = match words {
            ["name", "prefix", from, to, rest @ ..] => (Pattern::Prefix(lower(from)), lower(to), rest),
            ["name", "suffix", from, to, rest @ ..] => (Pattern::Suffix(dotted(from)), dotted(to), rest),
            ["name", "substring", from, to, rest @ ..] => (Pattern::Substring(lower(from)), lower(to), rest),
            ["name", "regex", from, to, rest @ ..] => (Pattern::Regex(Regex::new(from)?), dotted(to), rest),
            ["name", "exact", from, to, rest @ ..] | ["name", from, to, rest @ ..] => {
                (Pattern::Exact(text(&name(from)?)), text(&name(to)?), rest)
            }
            _ => return Err(ConfigError::Usage(USAGE)),
        };
        while !rest.is_empty() {
            rest = match rest {
                ["answer", "auto", more @ ..] | ["answer", "name", _, _, more @ ..] => more,
                ["answer", "value", _, _, more @ ..] => {
                    context.report(directive.line, ConfigError::Option("answer value".into()));
                    more
                }
                _ => return Err(ConfigError::Usage(USAGE)),
            };
        }
        Ok(Rewrite { from, to, is_last })
    }

    /// Returns the rewritten name, or `None` if the rule does not match or the result is not a valid name.
    pub(super) fn apply(&self, asked: &Name) -> Option<Name> {
        let (asked, to) = (text(asked), &self.to);
        let rewritten = match &self.from {
            Pattern::Exact(from) => (asked == *from).then(|| to.clone())?,
            Pattern::Prefix(from) => format!("{to}{}", asked.strip_prefix(from)?),
            Pattern::Suffix(from) => format!("{}{to}", asked.strip_suffix(from)?),
            Pattern::Substring(from) => asked.contains(from).then(|| asked.replace(from, to))?,
            Pattern::Regex(from) => {
                let groups = from.captures(&asked)?;
                let filled = groups.iter().enumerate().fold(to.clone(), |to, (n, group)| {
                    to.replace(&format!("{{{n}}}"), group.map_or("", |g| g.as_str()))
                });
                dotted(&filled)
            }
        };
        name(&rewritten).ok()
    }
}
