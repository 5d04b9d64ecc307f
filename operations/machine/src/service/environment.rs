//! Reads and edits the environment file of a service, which both systemd and a shell understand.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};
use file_util::{atomic_file, text_file};

use super::Service;

/// The variables that hold a token with which to join. They are needed only once, and so are not part of a service's settings.
const TOKENS: [&str; 4] = [TOKEN, "K3S_TOKEN", "K3S_TOKEN_FILE", "K3S_CLUSTER_SECRET"];
const TOKEN: &str = "XEBEC_TOKEN";

impl Service {
    /// Returns the names and values in the service's environment file, without tokens. The list is empty if the file cannot be read.
    pub fn environment(self) -> Vec<(String, String)> {
        parse(&text_file::read(self.environment_file()).unwrap_or_default())
    }

    /// Returns the names of the variables in the service's environment file that its init system would ignore.
    pub fn ignored_variables(self) -> Vec<String> {
        let text = text_file::read(self.environment_file()).ok().filter(|_| !super::uses_openrc());
        exported(&text.unwrap_or_default())
    }

    /// Returns the token that an earlier `xebec install` has left for a service that still waits to join, unless it has escapes.
    pub fn pending_token(self) -> Option<String> {
        let text = text_file::read(self.environment_file()).ok().filter(|_| !self.has_joined())?;
        let token = unquoted(text.lines().find_map(|line| line.strip_prefix("XEBEC_TOKEN="))?);
        (!token.is_empty() && !token.contains('\\')).then(|| token.to_owned())
    }

    /// Sets or removes the token in the service's environment file. Other variables, such as those of a proxy, are kept.
    pub fn set_token(self, token: Option<&str>) -> Result<()> {
        let line = token.map(|token| format!("{TOKEN}={}\n", quoted(token.trim())));
        replace(&self.environment_file(), &[TOKEN], &line.unwrap_or_default())
    }

    /// Removes the token from the service's environment file under each of its names, also those of k3s.
    pub fn remove_tokens(self) -> Result<()> {
        replace(&self.environment_file(), &TOKENS, "")
    }
}

/// Replaces the variables `names` in `file` with `lines`. The file is written only if that changes it, and removed if nothing is left.
fn replace(file: &Path, names: &[&str], lines: &str) -> Result<()> {
    let before = match text_file::read(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        read => read.with_context(|| format!("cannot read {}", file.display()))?,
    };
    let is_replaced = |line: &str| assignment(line).is_some_and(|(name, _)| names.contains(&name));
    if lines.is_empty() && !before.lines().any(is_replaced) {
        return Ok(());
    }
    let others = before.lines().filter(|line| !is_replaced(line));
    let text = String::from_iter(others.flat_map(|line| [line, "\n"])) + lines;
    Ok(if text.is_empty() { atomic_file::remove(file) } else { atomic_file::write_private(file, text) }?)
}

/// Returns the name and the value that a line assigns, unless it is a comment.
fn assignment(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.trim().trim_start_matches("export ").split_once('=')?;
    (!name.starts_with(['#', ';'])).then(|| (name.trim(), unquoted(value.trim())))
}

/// Returns the names in the lines that begin with `export`, which systemd drops.
fn exported(text: &str) -> Vec<String> {
    let lines = text.lines().filter(|line| line.trim_start().starts_with("export "));
    lines.filter_map(assignment).map(|(name, _)| name.to_owned()).collect()
}

fn parse(text: &str) -> Vec<(String, String)> {
    let variables = text.lines().filter_map(assignment).filter(|(name, _)| !TOKENS.contains(name));
    variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Quotes a value so that both systemd's `EnvironmentFile` and a shell read it correctly.
fn quoted(value: &str) -> String {
    if value.chars().all(|c| c.is_ascii_alphanumeric() || ":._-".contains(c)) {
        return value.to_owned();
    }
    let escaped = ['\\', '"', '$', '`'].iter().fold(value.to_owned(), |text, c| text.replace(*c, &format!("\\{c}")));
    format!("\"{escaped}\"")
}

fn unquoted(value: &str) -> &str {
    let inner = ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
    inner.unwrap_or(value)
}

#[cfg(test)]
mod tests {
    #[test]
    fn lines_that_systemd_drops_are_named_without_their_values() {
        assert_eq!(super::exported("A=1\n export B=secret\n# export C=1\nexport_D=1\n"), ["B"]);
    }

    #[test]
    fn environment_file_is_read_without_its_comments_quotes_and_tokens() {
        let variables = super::parse("# A=0\nK3S_NODE_NAME=\"a b\"\nXEBEC_TOKEN=secret\n\nexport B='c=d'\n");
        let variables = Vec::from_iter(variables.iter().map(|(name, value)| format!("{name}:{value}")));
        assert_eq!(variables, ["K3S_NODE_NAME:a b", "B:c=d"]);
    }

    #[test]
    fn tokens_are_removed_in_every_spelling_and_other_lines_stay() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("witness.env");
        for (before, expected) in [
            ("XEBEC_TOKEN=a\n", None),
            ("# Ours\nexport XEBEC_TOKEN='a'\nHTTPS_PROXY=b\n K3S_TOKEN = a", Some("# Ours\nHTTPS_PROXY=b\n")),
            ("HTTPS_PROXY=b", Some("HTTPS_PROXY=b")),
        ] {
            std::fs::write(&file, before).unwrap();
            for _start in 0..2 {
                super::replace(&file, &super::TOKENS, "").unwrap();
                assert_eq!(std::fs::read_to_string(&file).ok().as_deref(), expected);
            }
        }
    }

    #[test]
    fn join_token_is_quoted_so_that_both_systemd_and_a_shell_read_it_correctly() {
        for (token, expected) in [
            ("K10ab::c.d-e_f", "K10ab::c.d-e_f"),
            ("two words", r#""two words""#),
            (r#"a"b\c"#, r#""a\"b\\c""#),
            ("$HOME`id`", r#""\$HOME\`id\`""#),
        ] {
            assert_eq!(super::quoted(token), expected);
        }
    }
}
