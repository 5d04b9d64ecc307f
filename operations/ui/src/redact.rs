//! Removes credentials from text that is displayed, or shared with third parties. It does no I/O.

use std::ops::Range;
use std::sync::LazyLock;

use aho_corasick::AhoCorasick;
use regex::Regex;

/// The regular expressions that match text to redact. The capture groups `keep` and `cause` are kept, and the rest of a match is removed.
const PATTERNS: [&str; 13] = [
    // Commands and variables, as runc, crun, containerd and the hooks of version 0.3 quote them. `$(VAR)` is expanded there.
    r#"(?<keep>\bexec: )\\*".*?(?<cause>: (executable file not found in \$PATH|no such file or directory|permission denied)|(?m:$))"#,
    r#"(?<keep>executable file |command timed out: |\bcommand |invalid environment variable:? )[\\"'`\[].*"#,
    r#"(?<keep>https?://[^\s"?]+\?)[^\s"]+"#,
    r"(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----(.*?-----END [A-Z ]*-----|[A-Za-z0-9+/=\s]*)",
    // PEM in base64, JSON Web Tokens, AWS' key ids.
    r"LS0tLS1CRUdJT[A-Za-z0-9+/=]+|\beyJ[\w-]+\.[\w-]+\.[\w-]*|\bA[KS]IA[A-Z0-9]{16}\b",
    // Join tokens and bootstrap tokens.
    r"K10[0-9a-f]{64}::\S+|\b[a-z0-9]{6}\.[a-z0-9]{16}\b",
    // A line of a key whose first line was cut off.
    r"(?m)^[A-Za-z0-9+/]{64}$",
    r"(?<keep>://)[^/\s]+@",
    r"(?i)(?<keep>\b(bearer|basic) +)[\w.~+/=-]{8,}",
    r"(?i)(?<keep>[?&](x-amz-)?sig(nature)?=)[^&\s]+",
    r#"(?i)(?<keep>NAME(\\?["']( *=|:)| *=) *)VALUE"#,
    // The first alternative keeps the kubelet's `volume "db-secret" : configmap "db" not found` whole.
    r#"(?<cause>\bvolume \\?"[^"]*" :)|(?i)(?<keep>NAME\\?["'] +: *)VALUE"#,
    r"(?i)(?<keep>--[\w-]*NAME +)VALUE",
];
/// The further patterns for text that is shared with third parties. They would erase the cause from many a message.
const SHARED_PATTERNS: [&str; 3] = [
    // A part of an object that the API rejected. Policies and webhooks quote it in words of their own.
    r"(?<keep> denied (the )?request: ).+",
    r"(?<keep>Invalid value: )[{\[].*",
    r#"(?i)(?<keep>NAME\\?["']? *[:=] *)VALUE"#,
];
const NAME: &str = "(token|secret|password|passwd|passphrase|credentials?|(api|access|secret|private)[-_]?key)";
const VALUE: &str = r#"(\\".*?\\"|"(\\.|[^"\\\n])*"|'[^'\n]*'|\S+)"#;
const REDACTED: &str = "[redacted]";

/// [`PATTERNS`], followed by [`SHARED_PATTERNS`].
static COMPILED: LazyLock<Vec<Regex>> = LazyLock::new(|| {
    let compile = |pattern: &&str| Regex::new(&pattern.replace("NAME", NAME).replace("VALUE", VALUE));
    PATTERNS.iter().chain(&SHARED_PATTERNS).map(|pattern| compile(pattern).expect("the patterns are valid")).collect()
});

/// Values that are known to be confidential, whatever they look like.
pub struct KnownSecrets(AhoCorasick);

impl KnownSecrets {
    pub fn new(values: impl IntoIterator<Item = String>) -> Self {
        // An error that quotes a value is often quoted again by a log.
        let escaped =
            |text: &String| Some(text.replace('\\', "\\\\").replace('"', "\\\"")).filter(|escaped| escaped != text);
        let values = values.into_iter().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty());
        let forms = values.flat_map(|value| std::iter::successors(Some(value), escaped).take(3));
        let matcher = AhoCorasick::new(forms);
        Self(matcher.expect("the values are less than 2 GiB"))
    }

    /// Returns `text` with the known secret values redacted. Anything else that looks like a credential is redacted too, as [`redact`]
    /// does.
    pub fn remove_from(&self, text: &str) -> String {
        without(text, &COMPILED, self.0.find_overlapping_iter(text).map(|found| found.range()).collect())
    }
}

/// Returns `text` without anything that looks like a credential, and without quoted commands.
pub fn redact(text: &str) -> String {
    without(text, &COMPILED, Vec::new())
}

/// Redacts a message that the page or `xebec status` shows to the user. Unlike [`redact`], it keeps the reason of a denial.
pub fn redact_for_display(message: &str) -> String {
    without(message, &COMPILED[..PATTERNS.len()], Vec::new())
}

/// Joins the lines of a runtime's message. A command that it quotes may have several, and is redacted only to the end of its line.
pub(crate) fn on_one_line(message: &str) -> String {
    message.replace('\n', " ")
}

/// Returns `text` with the `secrets` ranges and all matches of `patterns` redacted. All matches are found before any is replaced, because
/// one replacement could hide part of another secret from the search.
fn without(text: &str, patterns: &[Regex], mut secrets: Vec<Range<usize>>) -> String {
    for found in patterns.iter().flat_map(|pattern| pattern.captures_iter(text)) {
        let length = |group| found.name(group).map_or(0, |group| group.len());
        secrets.extend(found.get(0).map(|all| all.start() + length("keep")..all.end() - length("cause")));
    }
    secrets.retain(|secret| !secret.is_empty());
    secrets.sort_by_key(|secret| secret.start);
    let (mut rest, mut at) = (String::new(), 0);
    for secret in secrets {
        if secret.start >= at {
            rest.extend([&text[at..secret.start], REDACTED]);
        }
        at = at.max(secret.end);
    }
    rest + &text[at..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_redacted_and_other_text_is_kept() {
        for secret in [
            "-----BEGIN EC PRIVATE KEY-----\nhunter2\n-----END EC PRIVATE KEY-----",
            "client-key-data: LS0tLS1CRUdJThunter2=",
            "eyJhbGc.hunter2.sig",
            "abcdef.hunter2hunter2ab",
            "postgres://app:a@hunter2@db/app",
            "Authorization: Bearer hunter2hunter2",
            "XEBEC_TOKEN=hunter2",
            "--etcd-s3-secret-key hunter2",
            r#"{"password": "a \" hunter2"}"#,
            r#"body="{\"apiKey\":\"a hunter2\"}""#,
            "{\"password\" : \"a hunter2\"}\n",
            "'password' : hunter2",
            "known-hunter2",
            r#"token=a \"hunter2"#,
            r#"exec: \"/db -p hunter2\": stat /db -p hunter2: no such file or directory"#,
            "executable file `db hunter2` not found\n",
            "error=command 'mysql -phunter2' exited with 1: hunter2\n",
            "spec.template: Invalid value: {\"value\":\"hunter2\"}: field is immutable\n",
        ] {
            let known = KnownSecrets::new(["known-hunter2\n", "", "password", "a \"hunter2"].map(String::from));
            let text = known.remove_from(&format!("before {secret} after"));
            assert!(!text.contains("hunter2") && text.starts_with("before ") && text.ends_with(" after"), "{text}");
        }
        let harmless = r#"secret "db" not found at https://10.0.0.1:6443, image app@sha256:ab, token expired"#;
        assert_eq!(redact(harmless), harmless);
    }

    #[test]
    fn displayed_message_loses_its_secrets_and_keeps_its_cause() {
        let quoted =
            r#"exec: "/app --db-password=hunter2": stat /app --db-password=hunter2: no such file or directory"#;
        assert_eq!(redact_for_display(quoted), "exec: [redacted] no such file or directory");
        assert_eq!(redact_for_display(r#"token=a {"secret": "b"}"#), r#"token=[redacted] {"secret": [redacted]}"#);
        assert_eq!(redact_for_display(r#""password" : hunter2"#), r#""password" : [redacted]"#);
        for cause in [
            r#"MountVolume.SetUp failed for volume "db-credentials" : secret "db" not found"#,
            "failed to fetch oauth token: unexpected status 401",
            r#"admission webhook "a" denied the request: images need a digest"#,
            r#"spec.selector: Invalid value: {"app":"a"}: field is immutable"#,
        ] {
            assert_eq!(redact_for_display(cause), cause);
        }
    }
}
