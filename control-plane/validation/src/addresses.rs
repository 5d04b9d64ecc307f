//! Validation of, and warnings about, IP addresses and CIDRs in fields.
//!
//! Addresses were once accepted with leading zeros, which other software reads as octal numbers. Such values are now rejected with a
//! message that says so, but objects that already have them keep them.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/util/validation/ip.go`.

use std::net::IpAddr;

use api_machinery::{FieldError, FieldPath, go_quote};
use ipnet::IpNet;

use super::checks::Errors;

const NO_ADDRESS: &str = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)";
const NO_NETWORK: &str = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";

/// Parses an IP address, allowing leading zeros. An IPv4-mapped IPv6 address is returned as IPv4.
pub(super) fn parse_ip(text: &str) -> Option<IpAddr> {
    let exact = text.parse::<IpAddr>();
    let address = exact.or_else(|_| without_leading_zeros(text).parse());
    address.ok().map(|address| address.to_canonical())
}

fn without_leading_zeros(text: &str) -> String {
    let parts = text.split_inclusive([':', '.']);
    let plain = parts.map(|part| {
        let number = part.trim_end_matches([':', '.']);
        let kept = number.trim_start_matches('0');
        let zeros = number.len() - kept.len();
        // Of zeros alone, one stays.
        let skipped = if kept.is_empty() { zeros.saturating_sub(1) } else { zeros };
        &part[skipped..]
    });
    plain.collect()
}

/// Parses a CIDR into the address before the slash and its network.
pub(super) fn parse_cidr(text: &str) -> Option<(IpAddr, IpNet)> {
    let (address, length) = text.split_once('/')?;
    if length.is_empty() || !length.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let length: u8 = match length.trim_start_matches('0') {
        "" => 0,
        digits => digits.parse().ok()?,
    };
    let address = parse_ip(address)?;
    let is_wrapped = address.is_ipv4() && text.contains(':');
    // Of an IPv4 address within IPv6 the length counts the bits before it, too.
    let length = if is_wrapped { length.checked_sub(96)? } else { length };
    Some((address, IpNet::new(address, length).ok()?.trunc()))
}

/// Returns whether the text is an IPv4-mapped IPv6 address.
fn is_wrapped(text: &str) -> bool {
    matches!(text.parse(), Ok(IpAddr::V6(address)) if address.to_ipv4_mapped().is_some())
}

/// Returns the error message if `text` is not a valid IP address for a legacy field. Such fields once accepted leading zeros and
/// IPv4-mapped IPv6 addresses, which are now errors.
fn ip_error(text: &str) -> Option<&'static str> {
    if parse_ip(text).is_none() {
        Some(NO_ADDRESS)
    } else if text.parse::<IpAddr>().is_err() {
        Some("must not have leading 0s")
    } else if is_wrapped(text) {
        Some("must not be an IPv4-mapped IPv6 address")
    } else {
        None
    }
}

/// Validates an IP address in a legacy field, which accepts any unambiguous spelling. Returns whether it is valid.
pub(super) fn legacy_ip(text: &str, path: &FieldPath<'_>, errors: &mut Errors) -> bool {
    let problem = ip_error(text);
    errors.extend(problem.map(|why| FieldError::invalid(path, text, why)));
    problem.is_none()
}

/// Returns the error for an IP address that is invalid or not in canonical form.
pub fn canonical_ip_error(text: &str) -> Option<String> {
    if let Some(why) = ip_error(text) {
        return Some(why.to_owned());
    }
    let form = parse_ip(text)?.to_string();
    (form != text).then(|| format!("must be in canonical form ({})", go_quote(&form)))
}

/// Returns a warning for an IP address that is not in canonical form.
pub(super) fn ip_warning(path: &FieldPath<'_>, text: &str) -> Option<String> {
    let form = parse_ip(text)?;
    let (quoted, better) = (go_quote(text), go_quote(&form.to_string()));
    if text.parse::<IpAddr>().is_err() || is_wrapped(text) {
        let why = format!("non-standard IP address {quoted} is invalid: use {better}");
        return Some(format!("{path}: {why}"));
    }
    (form.to_string() != text)
        .then(|| format!("{path}: IPv6 address {quoted} should be in RFC 5952 canonical format ({better})"))
}

/// Returns the error message for an invalid CIDR in a legacy field, or `None` if the CIDR is valid. A legacy field is one that upstream
/// used to validate leniently.
fn cidr_error(text: &str) -> Option<&'static str> {
    let Some((address, network)) = parse_cidr(text) else {
        return Some(NO_NETWORK);
    };
    let (written, length) = text.split_once('/').unwrap_or((text, ""));
    if written.parse::<IpAddr>().is_err() || (length.len() > 1 && length.starts_with('0')) {
        Some("must not have leading 0s in IP or prefix length")
    } else if is_wrapped(written) {
        Some("must not have an IPv4-mapped IPv6 address")
    } else if address != network.addr() {
        Some("must not have bits set beyond the prefix length")
    } else {
        None
    }
}

/// Validates a CIDR in a legacy field, which accepts any unambiguous spelling.
pub(super) fn legacy_cidr(text: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let problem = cidr_error(text);
    errors.extend(problem.map(|why| FieldError::invalid(path, text, why)));
}

/// Validates a CIDR that must be in canonical form.
pub(super) fn canonical_cidr(text: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    if let Some(why) = cidr_error(text) {
        errors.push(FieldError::invalid(path, text, why));
    } else if let Some((_, network)) = parse_cidr(text)
        && network.to_string() != text
    {
        let form = go_quote(&network.to_string());
        let why = format!("must be in canonical form ({form})");
        errors.push(FieldError::invalid(path, text, why));
    }
}

/// Returns warnings for a CIDR that is not in canonical form, or that could be meant as a single address.
pub(super) fn cidr_warnings(path: &FieldPath<'_>, text: &str) -> Vec<String> {
    let Some((address, network)) = parse_cidr(text) else {
        return Vec::new();
    };
    let (quoted, better) = (go_quote(text), go_quote(&network.to_string()));
    let mut warnings = Vec::new();
    if address != network.addr() {
        let one = go_quote(&IpNet::from(address).to_string());
        let why = "is ambiguous in this context";
        warnings.push(format!("{path}: CIDR value {quoted} {why} (should be {better} or {one}?)"));
    }
    let (written, length) = text.split_once('/').unwrap_or((text, ""));
    let has_zeros = length.len() > 1 && length.starts_with('0');
    if written.parse::<IpAddr>().is_err() || has_zeros || is_wrapped(written) {
        let why = format!("non-standard CIDR value {quoted} is invalid: use {better}");
        warnings.push(format!("{path}: {why}"));
    }
    if warnings.is_empty() && network.to_string() != text {
        warnings.push(format!("{path}: IPv6 CIDR value {quoted} should be in RFC 5952 canonical format ({better})"));
    }
    warnings
}

/// Validates the IP address of an endpoint. Addresses that are local to one machine or one link are rejected.
pub(super) fn endpoint_ip(text: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let mut reject = |why: &str| errors.push(FieldError::invalid(path, text, why));
    let Some(address) = parse_ip(text) else {
        return reject("must be a valid IP address");
    };
    let (is_link_local, is_link_multicast) = match address {
        IpAddr::V4(ip) => (ip.is_link_local(), ip.octets()[..3] == [224, 0, 0]),
        IpAddr::V6(ip) => (ip.is_unicast_link_local(), ip.segments()[0] & 0xff0f == 0xff02),
    };
    if address.is_unspecified() {
        reject(&format!("may not be unspecified ({text})"));
    }
    if address.is_loopback() {
        reject("may not be in the loopback range (127.0.0.0/8, ::1/128)");
    }
    if is_link_local {
        reject("may not be in the link-local range (169.254.0.0/16, fe80::/10)");
    }
    if is_link_multicast {
        reject("may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATH: FieldPath<'static> = FieldPath::root("ip");

    fn found(check: impl Fn(&mut Errors)) -> Vec<String> {
        let mut errors = Errors::new();
        check(&mut errors);
        errors.iter().map(|error| error.detail.clone()).collect()
    }

    #[test]
    fn ip_addresses_are_parsed_as_upstream_parses_them() {
        for (text, legacy, canonical, warning) in [
            ("10.0.0.1", "", "", ""),
            ("fe80::a", "", "", ""),
            ("x", NO_ADDRESS, NO_ADDRESS, ""),
            ("", NO_ADDRESS, NO_ADDRESS, ""),
            ("10.0.0.300", NO_ADDRESS, NO_ADDRESS, ""),
            (
                "010.0.0.01",
                "must not have leading 0s",
                "must not have leading 0s",
                "ip: non-standard IP address \"010.0.0.01\" is invalid: use \"10.0.0.1\"",
            ),
            (
                "::ffff:1.2.3.4",
                "must not be an IPv4-mapped IPv6 address",
                "must not be an IPv4-mapped IPv6 address",
                "ip: non-standard IP address \"::ffff:1.2.3.4\" is invalid: use \"1.2.3.4\"",
            ),
            (
                "FE80::A",
                "",
                "must be in canonical form (\"fe80::a\")",
                "ip: IPv6 address \"FE80::A\" should be in RFC 5952 canonical format (\"fe80::a\")",
            ),
        ] {
            let errors = found(|errors| {
                legacy_ip(text, &PATH, errors);
            });
            assert_eq!(errors.concat(), legacy, "{text}");
            assert_eq!(canonical_ip_error(text).unwrap_or_default(), canonical);
            assert_eq!(ip_warning(&PATH, text).unwrap_or_default(), warning);
        }
    }

    #[test]
    fn cidrs_are_parsed_as_upstream_parses_them() {
        for (text, legacy, canonical, warning) in [
            ("10.0.0.0/8", "", "", ""),
            ("10.0.0.0", NO_NETWORK, NO_NETWORK, ""),
            ("10.0.0.0/33", NO_NETWORK, NO_NETWORK, ""),
            ("10.0.0.0/+8", NO_NETWORK, NO_NETWORK, ""),
            (
                "10.0.0.0/08",
                "must not have leading 0s in IP or prefix length",
                "must not have leading 0s in IP or prefix length",
                "ip: non-standard CIDR value \"10.0.0.0/08\" is invalid: use \"10.0.0.0/8\"",
            ),
            (
                "10.0.0.1/8",
                "must not have bits set beyond the prefix length",
                "must not have bits set beyond the prefix length",
                "ip: CIDR value \"10.0.0.1/8\" is ambiguous in this context (should be \"10.0.0.0/8\" or \"10.0.0.1/32\"?)",
            ),
            (
                "FE80::/64",
                "",
                "must be in canonical form (\"fe80::/64\")",
                "ip: IPv6 CIDR value \"FE80::/64\" should be in RFC 5952 canonical format (\"fe80::/64\")",
            ),
        ] {
            let errors = found(|errors| legacy_cidr(text, &PATH, errors));
            assert_eq!(errors.concat(), legacy, "{text}");
            let errors = found(|errors| canonical_cidr(text, &PATH, errors));
            assert_eq!(errors.concat(), canonical, "{text}");
            assert_eq!(cidr_warnings(&PATH, text).concat(), warning);
        }
    }

    #[test]
    fn endpoint_addresses_must_not_be_unspecified_loopback_or_link_local() {
        for (text, count) in [
            ("10.0.0.1", 0),
            ("0.0.0.0", 1),
            ("127.0.0.1", 1),
            ("::1", 1),
            ("169.254.1.1", 1),
            ("fe80::1", 1),
            ("224.0.0.5", 1),
            ("ff02::1", 1),
            ("239.0.0.1", 0),
        ] {
            assert_eq!(found(|e| endpoint_ip(text, &PATH, e)).len(), count, "{text}");
        }
    }
}
