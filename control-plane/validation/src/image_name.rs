//! Parses image references just enough to tell whether one specifies a version.
//!
//! Upstream: `pkg/util/parsers`.

/// The maximum length of an image's path within its registry.
const PATH_BYTES: usize = 255;
const TAG_BYTES: usize = 128;
/// The digest algorithms, each with the number of hexadecimal digits of its digests.
const DIGESTS: [(&str, usize); 3] = [("sha256", 64), ("sha384", 96), ("sha512", 128)];

/// Returns whether an image refers to `latest`, either by its tag or by having no version. Returns `false` for an invalid reference.
pub(super) fn is_latest(image: &str) -> bool {
    let (name, digest) = match image.split_once('@') {
        Some((name, digest)) => (name, Some(digest)),
        None => (image, None),
    };
    let slash = name.rfind('/').map_or(0, |at| at + 1);
    let (name, tag) = match name[slash..].find(':') {
        Some(at) => (&name[..slash + at], Some(&name[slash + at + 1..])),
        None => (name, None),
    };
    let is_well_formed = is_name(name) && tag.is_none_or(is_tag) && digest.is_none_or(is_digest);
    is_well_formed && (tag == Some("latest") || tag.is_none() && digest.is_none())
}

/// Returns whether `name` is a repository path with an optional registry. Sixty-four hexadecimal digits are rejected, because they would be
/// an image ID.
fn is_name(name: &str) -> bool {
    let (registry, path) = match name.split_once('/') {
        Some((first, rest))
            if first.contains(['.', ':'])
                || first == "localhost"
                || first.bytes().any(|byte| byte.is_ascii_uppercase()) =>
        {
            (Some(first), rest)
        }
        _ => (None, name),
    };
    let is_number = name.len() == 64 && name.bytes().all(|byte| b"0123456789abcdef".contains(&byte));
    !is_number
        && path.len() <= PATH_BYTES
        && registry.is_none_or(|registry| is_registry(registry) || is_component(registry))
        && path.split('/').all(is_component)
}

/// Returns whether a path component consists of lower-case words separated by a dot, one or two underscores, or dashes.
fn is_component(component: &str) -> bool {
    let is_word = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let ends_well = component.bytes().next().is_some_and(is_word) && component.bytes().last().is_some_and(is_word);
    let mut between = component.split(|character: char| u8::try_from(character).is_ok_and(is_word));
    ends_well && between.all(|part| matches!(part, "" | "." | "_" | "__") || part.bytes().all(|byte| byte == b'-'))
}

fn is_registry(registry: &str) -> bool {
    let (host, port) = match registry.rsplit_once(':') {
        Some((host, port)) if !registry.ends_with(']') => (host, port),
        _ => (registry, "0"),
    };
    let is_port = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    let is_ipv6 = |text: &str| text.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b':');
    let is_label = |label: &str| {
        let is_inside = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        let ends_well = !label.is_empty() && !label.starts_with('-') && !label.ends_with('-');
        ends_well && label.bytes().all(is_inside)
    };
    let address = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    is_port && address.map_or_else(|| host.split('.').all(is_label), is_ipv6)
}

fn is_tag(tag: &str) -> bool {
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    tag.len() <= TAG_BYTES
        && tag.bytes().next().is_some_and(is_word)
        && tag.bytes().all(|byte| is_word(byte) || b".-".contains(&byte))
}

fn is_digest(digest: &str) -> bool {
    DIGESTS.iter().any(|(algorithm, digits)| {
        let number = digest.strip_prefix(algorithm).and_then(|rest| rest.strip_prefix(':'));
        number.is_some_and(|number| {
            number.len() == *digits && number.bytes().all(|byte| b"0123456789abcdef".contains(&byte))
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_counts_as_latest_only_if_it_is_tagged_latest_or_has_no_tag_or_digest() {
        let digest = format!("busybox@sha256:{}", "0a".repeat(32));
        let number = "0a".repeat(32);
        for (image, expected) in [
            ("busybox", true),
            ("busybox:latest", true),
            ("busybox:1.36", false),
            ("localhost:5000/busybox", true),
            ("localhost:5000/busybox:1", false),
            ("Registry/team/web", true),
            ("[fd00::1]:5000/web", true),
            ("a.example/team_x/web--ui__2", true),
            (&digest, false),
            (&number, false),
            ("busybox@sha256:abc", false),
            ("", false),
            ("Not Valid!", false),
            ("Busybox", false),
            ("a..b", false),
            (" busybox", false),
            ("busybox:", false),
            ("a/", false),
        ] {
            assert_eq!(is_latest(image), expected, "{image}");
        }
    }
}
