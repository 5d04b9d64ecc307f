//! Decides which kind of name must be fetched from the cluster to complete an unfinished command line. It does no I/O.

use admin::cluster::ClusterAccess;
use clap::{Arg, CommandFactory};

use crate::cli::Cli;

#[derive(Debug, PartialEq, Eq)]
pub enum Wanted {
    Namespace,
    Master,
    Type,
    /// The shell is completing the name of an object of the resource type `of`. `prefix` is the text that precedes the name in the same
    /// word, such as `pod/`.
    Object {
        of: String,
        prefix: String,
    },
}

pub struct Question {
    pub wanted: Wanted,
    /// The word that the shell is completing, as far as it has been typed.
    pub begun: String,
    pub namespace: Option<String>,
    pub cluster: ClusterAccess,
}

impl Question {
    /// Works out what to complete from `words`, which are the words after `xebec` up to the one at the cursor.
    pub fn of(words: &[String]) -> Option<Self> {
        let words = split_flags(words);
        let (begun, before) = words.split_last()?;
        let root = Cli::command();
        let mut command = root.find_subcommand(before.first()?)?;
        let (mut path, mut rest) = (vec![command.get_name()], before[1..].iter());
        let mut flags = Vec::from_iter(command.get_arguments());
        let (mut given, mut positional, mut open) = (Vec::new(), Vec::new(), None);
        while let Some(word) = rest.next() {
            if let Some(flag) = flags.iter().find(|flag| takes_next_word(flag, word)) {
                match rest.next() {
                    Some(value) => given.push((flag.get_long()?, *value)),
                    None => open = flag.get_long(),
                }
            } else if let Some(below) = command.find_subcommand(word) {
                command = below;
                path.push(below.get_name());
                flags.extend(below.get_arguments());
            } else if !word.starts_with('-') {
                positional.push(*word);
            }
        }
        let wanted = match (open, &path[..]) {
            (Some("namespace"), _) => Wanted::Namespace,
            (Some(_), _) => return None,
            _ if begun.starts_with('-') => return None,
            (_, ["member", "remove" | "promote"]) => Wanted::Master,
            (_, ["history" | "undo"]) => object(&positional, begun),
            _ => return None,
        };
        let value = |name: &str| given.iter().rfind(|(flag, _)| *flag == name).map(|(_, value)| *value);
        let variable = std::env::var_os("KUBECONFIG").map(Into::into);
        Some(Self {
            wanted,
            begun: (*begun).to_owned(),
            namespace: value("namespace").map(Into::into),
            cluster: ClusterAccess {
                kubeconfig: value("kubeconfig").map(Into::into).or(variable),
                context: value("context").map(Into::into),
                data_dir: value("data-dir").map(Into::into),
                is_pinned: false,
            },
        })
    }
}

/// Turns `--flag=value`, which bash has split into three words, into two words.
fn split_flags(words: &[String]) -> Vec<&str> {
    let mut all: Vec<&str> = Vec::new();
    for word in words.iter().filter(|word| *word != "=") {
        match word.split_once('=').filter(|_| word.starts_with("--")) {
            Some(pair) => all.extend(<[&str; 2]>::from(pair)),
            None => all.push(word),
        }
    }
    all.extend(words.last().filter(|word| *word == "=").map(|_| ""));
    all
}

fn takes_next_word(flag: &Arg, word: &str) -> bool {
    let long = flag.get_long().map(|name| format!("--{name}"));
    let short = flag.get_short().map(|name| format!("-{name}"));
    flag.get_action().takes_values()
        && !flag.is_require_equals_set()
        && [long, short].iter().flatten().any(|name| name == word)
}

/// Decides whether a type or an object name is being completed. Like kubectl, the commands take `TYPE/NAME…` or `TYPE NAME…`.
fn object(before: &[&str], begun: &str) -> Wanted {
    let (of, prefix) = match (begun.split_once('/'), before.first()) {
        (Some((of, _)), _) => (of, format!("{of}/")),
        (None, Some(of)) if !of.contains('/') => (*of, String::new()),
        (None, _) => return Wanted::Type,
    };
    Wanted::Object { of: of.to_owned(), prefix }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_completion_chooses_the_kind_of_candidates_from_the_words_before_the_cursor() {
        let object = |of: &str, prefix: &str| Some(Wanted::Object { of: of.into(), prefix: prefix.into() });
        for (line, expected) in [
            ("history -n ", Some(Wanted::Namespace)),
            ("ui --namespace=k", Some(Wanted::Namespace)),
            ("ui --namespace =", Some(Wanted::Namespace)),
            ("member --context a remove ", Some(Wanted::Master)),
            ("undo --yes -n shop de", Some(Wanted::Type)),
            ("undo svc/a deploy/w", object("deploy", "deploy/")),
            ("history --since = 1h deploy ", object("deploy", "")),
            ("history --kubeconfig ", None),
            ("history --", None),
            ("member ", None),
            ("ctr -n ", None),
            ("hist", None),
        ] {
            let words = Vec::from_iter(line.split(' ').map(String::from));
            assert_eq!(Question::of(&words).map(|question| question.wanted), expected, "{line}");
        }
    }
}
