//! Removes credentials from text that is meant for strangers. Pure.

use regex::Regex;

/// The group `keep` stays; the rest of a match goes.
const PATTERNS: [&str; 9] = [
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
    r#"(?i)(?<keep>NAME\\?["']? *[:=] *)VALUE"#,
    r"(?i)(?<keep>--[\w-]*NAME +)VALUE",
];
const NAME: &str =
    "(token|secret|password|passwd|passphrase|credentials?|(api|access|secret|private)[-_]?key)";
const VALUE: &str = r#"(\\".*?\\"|"(\\.|[^"\\\n])*"|'[^'\n]*'|\S+)"#;
const REDACTED: &str = "[redacted]";

/// The text without what looks like a credential, and without those that are `known`.
pub fn redact(text: &str, known: &[String]) -> String {
    let known = known
        .iter()
        .map(|secret| secret.trim())
        .filter(|secret| !secret.is_empty());
    let text = known.fold(text.to_owned(), |text, secret| {
        text.replace(secret, REDACTED)
    });
    PATTERNS.iter().fold(text, |text, pattern| {
        let pattern = Regex::new(&pattern.replace("NAME", NAME).replace("VALUE", VALUE));
        pattern
            .expect("the patterns are valid")
            .replace_all(&text, format!("${{keep}}{REDACTED}"))
            .into_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::redact;

    #[test]
    fn credentials_go_and_the_rest_stays() {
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
            "known-hunter2",
        ] {
            let text = redact(
                &format!("before {secret} after"),
                &["known-hunter2\n".into(), String::new()],
            );
            assert!(
                !text.contains("hunter2")
                    && text.starts_with("before ")
                    && text.ends_with(" after"),
                "{text}"
            );
        }
        let harmless =
            r#"secret "db" not found at https://10.0.0.1:6443, image app@sha256:ab, token expired"#;
        assert_eq!(redact(harmless, &[]), harmless);
    }
}
