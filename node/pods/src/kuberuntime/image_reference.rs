//! Validates an image reference against the grammar of `distribution/reference`, as the kubelet does. It does no I/O.

use std::sync::LazyLock;

use regex::Regex;

/// The maximum length of the repository path in an image reference, in bytes.
const MAX_PATH: usize = 255;

static REFERENCE: LazyLock<Regex> = LazyLock::new(|| {
    let label = "[a-zA-Z0-9](?:[a-zA-Z0-9-]*[a-zA-Z0-9])?";
    let registry = format!(r"(?:{label}(?:\.{label})*|\[[a-fA-F0-9:]+\])(?::[0-9]+)?");
    let component = "[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*";
    let tag = "[a-zA-Z0-9_][a-zA-Z0-9_.-]{0,127}";
    let digest = "[A-Za-z][A-Za-z0-9]*(?:[-_+.][A-Za-z][A-Za-z0-9]*)*:[a-fA-F0-9]{32,}";
    let path = format!("{component}(?:/{component})*");
    let whole = format!("^(?:{registry}/)?(?<path>{path})(?::{tag})?(?:@(?<digest>{digest}))?$");
    Regex::new(&whole).expect("the pattern is valid")
});

/// The reason why an image name is invalid. The messages are the kubelet's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidName {
    #[error("invalid repository name ({0}), cannot specify 64-byte hexadecimal strings")]
    Id(String),
    #[error("invalid reference format: repository name ({0}) must be lowercase")]
    Uppercase(String),
    #[error("invalid reference format")]
    Format,
    #[error("repository name must not be more than {MAX_PATH} characters")]
    TooLong,
    #[error("unsupported digest algorithm")]
    DigestAlgorithm,
    #[error("invalid checksum digest length")]
    DigestLength,
    #[error("invalid checksum digest format")]
    DigestFormat,
}

pub(crate) fn check(image: &str) -> Result<(), InvalidName> {
    if image.len() == 64 && is_lower_hex(image) {
        return Err(InvalidName::Id(image.to_owned()));
    }
    let repository = repository(image);
    if repository.to_lowercase() != repository {
        return Err(InvalidName::Uppercase(repository));
    }
    let parts = REFERENCE.captures(image).ok_or(InvalidName::Format)?;
    if parts["path"].len() > MAX_PATH {
        return Err(InvalidName::TooLong);
    }
    let digest = parts.name("digest").map(|digest| digest.as_str());
    let digest = digest.and_then(|digest| digest.split_once(':'));
    digest.map_or(Ok(()), |(algorithm, hex)| check_digest(algorithm, hex))
}

/// Returns the repository path of an image reference: the part between the registry and the first colon.
fn repository(image: &str) -> String {
    let is_registry =
        |first: &str| first == "localhost" || first.contains(|c: char| c == '.' || c == ':' || c.is_uppercase());
    let mut rest = match image.split_once('/') {
        None => format!("library/{image}"),
        Some((first, rest)) if is_registry(first) => rest.to_owned(),
        Some(_) => image.to_owned(),
    };
    rest.truncate(rest.find(':').unwrap_or(rest.len()));
    rest
}

fn check_digest(algorithm: &str, hex: &str) -> Result<(), InvalidName> {
    let digits = match algorithm {
        "sha256" => 64,
        "sha384" => 96,
        "sha512" => 128,
        _ => return Err(InvalidName::DigestAlgorithm),
    };
    if hex.len() != digits {
        return Err(InvalidName::DigestLength);
    }
    if is_lower_hex(hex) { Ok(()) } else { Err(InvalidName::DigestFormat) }
}

fn is_lower_hex(text: &str) -> bool {
    text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
}

#[cfg(test)]
mod tests {
    use super::InvalidName::*;
    use super::*;

    #[test]
    fn image_names_are_validated_by_the_same_rules_as_in_the_kubelet() {
        let hex = "ab".repeat(32);
        for (image, verdict) in [
            ("busybox", Ok(())),
            ("a__b/c--d.e_f:V1.2-rc_3", Ok(())),
            ("Registry.example:5000/team/app:1", Ok(())),
            ("MyTeam/app", Ok(())),
            ("localhost/app", Ok(())),
            ("[fd00::1]:5000/app", Ok(())),
            (&format!("app:1@sha256:{hex}"), Ok(())),
            (&format!("sha256:{hex}"), Ok(())),
            ("MyTeam/App:1", Err(Uppercase("App".into()))),
            ("App", Err(Uppercase("library/App".into()))),
            ("app:${TAG}", Err(Format)),
            ("app:", Err(Format)),
            ("", Err(Format)),
            ("https://registry.example/app", Err(Format)),
            ("team//app", Err(Format)),
            (&hex, Err(Id(hex.clone()))),
            (&format!("r.example/{}", "a".repeat(256)), Err(TooLong)),
            (&format!("app@md5:{hex}"), Err(DigestAlgorithm)),
            (&format!("app@sha512:{hex}"), Err(DigestLength)),
            (&format!("app@sha256:{}", "AB".repeat(32)), Err(DigestFormat)),
        ] {
            assert_eq!(check(image), verdict, "{image}");
        }
    }
}
