//! The `format` of strings and numbers. It accepts what upstream's checks accept, which is more than the standards allow.
//!
//! Upstream: `vendor/k8s.io/kube-openapi/pkg/validation/strfmt`.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::LazyLock;

use regex::Regex;

macro_rules! formats {
    ($($name:ident $text:literal $(| $other:literal)* => $check:expr,)*) => {
        /// An OpenAPI `format` that validation knows.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Format {
            Int32,
            Int64,
            Float,
            Double,
            $($name,)*
        }

        impl Format {
            /// Looks up a string format by its name, ignoring dashes.
            fn of_string(text: &str) -> Option<Format> {
                match text.replace('-', "").as_str() {
                    $($text $(| $other)* => Some(Format::$name),)*
                    _ => None,
                }
            }

            /// Returns whether a string has this format. Number formats accept every string.
            pub(crate) fn accepts(self, text: &str) -> bool {
                match self {
                    $(Format::$name => {
                        let check: fn(&str) -> bool = $check;
                        check(text)
                    })*
                    _ => true,
                }
            }
        }
    };
}

formats! {
    ObjectId "bsonobjectid" => |t| t.len() == 24 && t.bytes().all(|b| b.is_ascii_hexdigit()),
    Uri "uri" => is_request_uri,
    Email "email" => is_email,
    Hostname "hostname" => is_hostname,
    Ipv4 "ipv4" => |t| t.contains('.') && is_address(t, true),
    Ipv6 "ipv6" => |t| t.contains(':') && is_address(t, false),
    Cidr "cidr" => is_cidr,
    Mac "mac" => is_mac,
    Uuid "uuid" => |t| is_uuid(t, None),
    Uuid3 "uuid3" => |t| is_uuid(t, Some('3')),
    Uuid4 "uuid4" => |t| is_uuid(t, Some('4')),
    Uuid5 "uuid5" => |t| is_uuid(t, Some('5')),
    Isbn "isbn" => |t| is_isbn10(t) || is_isbn13(t),
    Isbn10 "isbn10" => is_isbn10,
    Isbn13 "isbn13" => is_isbn13,
    CreditCard "creditcard" => is_credit_card,
    Ssn "ssn" => |t| t.len() == 11 && SSN.is_match(t),
    HexColor "hexcolor" => is_hex_color,
    RgbColor "rgbcolor" => |t| RGB.is_match(t),
    Byte "byte" => is_base64,
    Password "password" => |_| true,
    Date "date" => is_date,
    Duration "duration" => is_duration,
    DateTime "datetime" => is_date_time,
    ShortName "k8sshortname" => |t| is_label(t) && t.len() <= 63,
    LongName "k8slongname" => |t| t.len() <= 253 && t.split('.').all(is_label),
}

impl Format {
    /// The format that a schema names for a value of `type_name`; `None` where upstream ignores it.
    pub(crate) fn parse(type_name: &str, format: &str) -> Option<Format> {
        match (type_name, format) {
            (_, "") => None,
            ("integer", "int32") => Some(Format::Int32),
            ("integer", "int64") => Some(Format::Int64),
            ("number", "float") => Some(Format::Float),
            ("number", "double") => Some(Format::Double),
            ("" | "string", format) => Format::of_string(format),
            _ => None,
        }
    }

    /// Returns the format's name as error messages show it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Format::Int32 => "int32",
            Format::Int64 => "int64",
            Format::Float => "float",
            Format::Double => "double",
            Format::ObjectId => "bsonobjectid",
            Format::Uri => "uri",
            Format::Email => "email",
            Format::Hostname => "hostname",
            Format::Ipv4 => "ipv4",
            Format::Ipv6 => "ipv6",
            Format::Cidr => "cidr",
            Format::Mac => "mac",
            Format::Uuid => "uuid",
            Format::Uuid3 => "uuid3",
            Format::Uuid4 => "uuid4",
            Format::Uuid5 => "uuid5",
            Format::Isbn => "isbn",
            Format::Isbn10 => "isbn10",
            Format::Isbn13 => "isbn13",
            Format::CreditCard => "creditcard",
            Format::Ssn => "ssn",
            Format::HexColor => "hexcolor",
            Format::RgbColor => "rgbcolor",
            Format::Byte => "byte",
            Format::Password => "password",
            Format::Date => "date",
            Format::Duration => "duration",
            Format::DateTime => "date-time",
            Format::ShortName => "k8s-short-name",
            Format::LongName => "k8s-long-name",
        }
    }

    pub(crate) fn is_of_string(self) -> bool {
        !matches!(self, Format::Int32 | Format::Int64 | Format::Float | Format::Double)
    }
}

fn fixed(pattern: &str) -> Regex {
    Regex::new(pattern).expect("a constant expression")
}

static SSN: LazyLock<Regex> = LazyLock::new(|| fixed(r"^[0-9]{3}[- ]?[0-9]{2}[- ]?[0-9]{4}$"));
static RGB: LazyLock<Regex> = LazyLock::new(|| {
    let part = r"[\t\n\f\r ]*(0|[1-9][0-9]?|1[0-9][0-9]?|2[0-4][0-9]|25[0-5])[\t\n\f\r ]*";
    fixed(&format!(r"^rgb\({part},{part},{part}\)$"))
});
static CARD: LazyLock<Regex> = LazyLock::new(|| {
    fixed(
        r"^(?:4[0-9]{12}(?:[0-9]{3})?|5[1-5][0-9]{14}|6(?:011|5[0-9][0-9])[0-9]{12}|3[47][0-9]{13}|3(?:0[0-5]|[68][0-9])[0-9]{11}|(?:2131|1800|35[0-9]{3})[0-9]{11})$",
    )
});

fn is_label(text: &str) -> bool {
    let inner = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    !text.is_empty() && text.bytes().all(|b| inner(b) || b == b'-') && !text.starts_with('-') && !text.ends_with('-')
}

/// Returns whether the text is a host name. Letters and symbols of any script are allowed, and the last of several labels may have no
/// digits.
fn is_hostname(text: &str) -> bool {
    static SYMBOL: LazyLock<Regex> = LazyLock::new(|| fixed(r"^[a-zA-Z0-9\p{S}\p{L}]$"));
    static LETTER: LazyLock<Regex> = LazyLock::new(|| fixed(r"^\p{L}$"));
    let is = |regex: &Regex, c: char| regex.is_match(c.encode_utf8(&mut [0; 4]));
    let symbol = |c: char| c.is_ascii_alphanumeric() || !c.is_ascii_digit() && is(&SYMBOL, c);
    if text.len() > 255 || text.split('.').any(|label| label.len() > 63) {
        return false;
    }
    let inner = |label: &str| {
        let edge = |c: Option<char>| c.is_some_and(symbol);
        edge(label.chars().next()) && edge(label.chars().next_back()) && label.chars().all(|c| c == '-' || symbol(c))
    };
    match text.rsplit_once('.') {
        None => {
            let rest = text.strip_prefix(symbol);
            rest.is_some_and(|rest| rest.strip_prefix('-').unwrap_or(rest).chars().all(symbol))
        }
        Some((labels, last)) => {
            let letters = (2..=63).contains(&last.chars().count());
            letters
                && last.chars().all(|c| c.is_ascii_alphabetic() || !c.is_ascii() && is(&LETTER, c))
                && labels.split('.').all(inner)
        }
    }
}

/// Returns whether the text is an address as Go's `net/mail` parses it: `a@example.com`, or a name followed by the address in angle
/// brackets.
fn is_email(text: &str) -> bool {
    let text = text.trim_matches([' ', '\t']);
    let address = match text.strip_suffix('>').and_then(|text| text.rsplit_once('<')) {
        Some((name, address)) if !name.contains(['<', '>', '@', ',']) || name.starts_with('"') => address,
        Some(_) => return false,
        None => text,
    };
    let Some((local, domain)) = address.rsplit_once('@') else {
        return false;
    };
    let atom = |text: &str| {
        let special = |c: char| c.is_whitespace() || c.is_control() || "()<>[]:;@\\,\"".contains(c);
        text.split('.').all(|part| !part.is_empty() && !part.contains(special))
    };
    let quoted = |text: &str| text.len() >= 2 && text.starts_with('"') && text.ends_with('"');
    let literal = domain.starts_with('[') && domain.ends_with(']');
    (atom(local) || quoted(local)) && (atom(domain) || literal)
}

/// Returns whether Go's `url.ParseRequestURI` would accept the text: a URI with a scheme, or an absolute path.
fn is_request_uri(text: &str) -> bool {
    if text.bytes().any(|b| b < 0x20 || b == 0x7f) || text.is_empty() {
        return false;
    }
    if text == "*" {
        return true;
    }
    let scheme = |c: char| c.is_ascii_alphanumeric() || "+-.".contains(c);
    let rest = match text.split_once(':') {
        Some(("", _)) => return false,
        Some((name, rest)) if name.starts_with(|c: char| c.is_ascii_alphabetic()) && name.chars().all(scheme) => {
            if !rest.starts_with('/') {
                return true;
            }
            rest
        }
        _ if text.starts_with('/') => text,
        _ => return false,
    };
    let rest = rest.split('?').next().unwrap_or_default();
    let authority = match rest.strip_prefix("//") {
        Some(after) if !rest.starts_with("///") || rest.len() != text.len() => after,
        _ => return is_unescapable(rest),
    };
    let (authority, path) = authority.split_at(authority.find('/').unwrap_or(authority.len()));
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    is_host(host) && is_unescapable(path)
}

fn is_host(host: &str) -> bool {
    let port = match host.strip_prefix('[') {
        Some(inner) => match inner.split_once(']') {
            Some((_, port)) => port,
            None => return false,
        },
        None => host.find(':').map_or("", |at| &host[at..]),
    };
    let digits = |port: &str| port.bytes().all(|b| b.is_ascii_digit());
    let known = |c: char| !c.is_ascii() || c.is_ascii_alphanumeric() || "-_.~!$&'()*+,;=:[]<>\"%".contains(c);
    (port.is_empty() || port.strip_prefix(':').is_some_and(digits)) && host.chars().all(known)
}

fn is_unescapable(path: &str) -> bool {
    let mut parts = path.split('%');
    parts.next();
    parts.all(|part| part.len() >= 2 && part.bytes().take(2).all(|b| b.is_ascii_hexdigit()))
}

/// Returns whether the text is an IP address. `sloppy` allows leading zeros in the numbers of an IPv4 address.
fn is_address(text: &str, sloppy: bool) -> bool {
    let dotted = |text: &str| {
        let parts: Vec<&str> = text.split('.').collect();
        let number = |part: &&str| {
            !part.is_empty()
                && part.bytes().all(|b| b.is_ascii_digit())
                && part.trim_start_matches('0').len() <= 3
                && part.parse::<u64>().is_ok_and(|n| n < 256)
        };
        parts.len() == 4 && parts.iter().all(number)
    };
    text.parse::<Ipv6Addr>().is_ok() || text.parse::<Ipv4Addr>().is_ok() || sloppy && dotted(text)
}

fn is_cidr(text: &str) -> bool {
    let Some((address, bits)) = text.split_once('/') else {
        return false;
    };
    let most = if address.contains(':') { 128 } else { 32 };
    let number = !bits.is_empty() && bits.bytes().all(|b| b.is_ascii_digit());
    is_address(address, true) && number && bits.parse::<u32>().is_ok_and(|bits| bits <= most)
}

/// Returns whether the text is a MAC address of six, eight or twenty bytes, separated by colons, dashes or dots.
fn is_mac(text: &str) -> bool {
    let by = |separator: char, digits: usize| {
        let parts: Vec<&str> = text.split(separator).collect();
        let hex = |part: &&str| part.len() == digits && part.bytes().all(|b| b.is_ascii_hexdigit());
        matches!(parts.len() * digits / 2, 6 | 8 | 20) && parts.iter().all(hex)
    };
    by(':', 2) || by('-', 2) || by('.', 4)
}

fn is_uuid(text: &str, version: Option<char>) -> bool {
    let mut rest = text;
    for (index, length) in [8, 4, 4, 4, 12].into_iter().enumerate() {
        if index > 0 {
            rest = rest.strip_prefix('-').unwrap_or(rest);
        }
        let Some(part) = rest.get(..length) else {
            return false;
        };
        let first = part.chars().next();
        let wrong_version = index == 2 && version.is_some() && first != version;
        let variant = first.is_some_and(|c| "89abAB".contains(c));
        let wrong_variant = index == 3 && matches!(version, Some('4' | '5')) && !variant;
        if !part.bytes().all(|b| b.is_ascii_hexdigit()) || wrong_version || wrong_variant {
            return false;
        }
        rest = &rest[length..];
    }
    rest.is_empty()
}

fn without_separators(text: &str) -> Vec<u8> {
    let kept = |b: &u8| !b.is_ascii_whitespace() && *b != b'-';
    text.bytes().filter(kept).collect()
}

fn is_isbn10(text: &str) -> bool {
    let digits = without_separators(text);
    let value = |(index, b): (usize, &u8)| match b {
        b'0'..=b'9' => Some(u32::from(b - b'0')),
        b'X' if index == 9 => Some(10),
        _ => None,
    };
    if digits.len() != 10 {
        return false;
    }
    let values: Option<Vec<u32>> = digits.iter().enumerate().map(value).collect();
    values.is_some_and(|values| {
        let weighted = values.iter().zip(1..).map(|(value, weight)| value * weight);
        weighted.sum::<u32>().is_multiple_of(11)
    })
}

fn is_isbn13(text: &str) -> bool {
    let digits = without_separators(text);
    if digits.len() != 13 || !digits.iter().all(u8::is_ascii_digit) {
        return false;
    }
    let weight = |index: usize| if index.is_multiple_of(2) { 1 } else { 3 };
    let sum: u32 = digits.iter().enumerate().map(|(i, b)| u32::from(b - b'0') * weight(i)).sum();
    sum.is_multiple_of(10)
}

fn is_credit_card(text: &str) -> bool {
    let digits: String = text.chars().filter(char::is_ascii_digit).collect();
    let sum: u32 = digits
        .bytes()
        .rev()
        .enumerate()
        .map(|(index, b)| match (index % 2, u32::from(b - b'0')) {
            (0, digit) => digit,
            (_, digit) => digit * 2 % 10 + digit / 5,
        })
        .sum();
    sum.is_multiple_of(10) && CARD.is_match(&digits)
}

fn is_hex_color(text: &str) -> bool {
    let digits = text.strip_prefix('#').unwrap_or(text);
    matches!(digits.len(), 3 | 6) && digits.bytes().all(|b| b.is_ascii_hexdigit())
}

fn is_base64(text: &str) -> bool {
    let body = text.trim_end_matches('=');
    let known = |b: u8| b.is_ascii_alphanumeric() || b == b'+' || b == b'/';
    !text.is_empty() && text.len().is_multiple_of(4) && text.len() - body.len() <= 2 && body.bytes().all(known)
}

fn is_date(text: &str) -> bool {
    let shaped = text.len() == 10
        && text.bytes().enumerate().all(|(index, b)| match index {
            4 | 7 => b == b'-',
            _ => b.is_ascii_digit(),
        });
    if !shaped {
        return false;
    }
    let number = |range: std::ops::Range<usize>| text[range].parse::<u32>().unwrap_or_default();
    let (year, month, day) = (number(0..4), number(5..7), number(8..10));
    let leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    let days = match month {
        2 => 28 + u32::from(leap),
        4 | 6 | 9 | 11 => 30,
        1..=12 => 31,
        _ => return false,
    };
    (1..=days).contains(&day)
}

/// Returns whether the text is a date, `T`, and a time with a zone. The seconds may have any fraction.
fn is_date_time(text: &str) -> bool {
    static TIME: LazyLock<Regex> =
        LazyLock::new(|| fixed(r"^([0-9]{2}):([0-9]{2}):([0-9]{2})(.[0-9]+)?(z|([+-][0-9]{2}:[0-9]{2}))$"));
    let lower = text.to_lowercase();
    let mut parts = lower.split('t');
    let (Some(date), Some(time)) = (parts.next(), parts.next()) else {
        return false;
    };
    is_date(date)
        && TIME.captures(time).is_some_and(|found| &found[1] <= "23" && &found[2] <= "59" && &found[3] <= "59")
}

/// Returns whether the text is a Go duration, or contains a number with a unit anywhere: `1 hour`, `P1D`.
fn is_duration(text: &str) -> bool {
    component_helpers::parse_strfmt_duration(text).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_accept_the_same_strings_as_upstream() {
        for (format, yes, no) in [
            ("date", "2024-02-29", "2023-02-29"),
            ("date-time", "2026-01-02T03:04:05Z", "2026-01-02"),
            ("datetime", "2026-01-02t03:04:05.5+01:00", "2026-01-02T24:00:00Z"),
            ("duration", "1 hour", "hour"),
            ("duration", "P1D", "1 x"),
            ("email", "Me <a@example.com>", "a@"),
            ("hostname", "a-b.example.com", "a_b!"),
            ("hostname", "localhost", "a.1"),
            ("ipv4", "010.0.0.1", "::1"),
            ("ipv6", "::1", "10.0.0.1"),
            ("cidr", "10.0.0.0/8", "10.0.0.0/33"),
            ("mac", "0000.5e00.5301", "00:00"),
            ("uuid3", "0f0f0f0f-0000-3000-8000-000000000000", "0f0f0f0f-0000-4000-8000-000000000000"),
            ("uuid4", "0F0F0F0F000040008000000000000000", "0f0f0f0f-0000-4000-7000-000000000000"),
            ("uri", "https://example.com/x?y z", "no uri"),
            ("uri", "/x%20y", "/x%2"),
            ("byte", "eA==", "eA="),
            ("isbn", "0-321-75104-3", "1"),
            ("isbn13", "978-0321751041", "9780321751042"),
            ("creditcard", "4111 1111 1111 1111", "4111111111111112"),
            ("ssn", "123-45-6789", "123456789"),
            ("hexcolor", "#fff", "white"),
            ("rgbcolor", "rgb(1, 2,3)", "rgb(1,2,256)"),
            ("bsonobjectid", "507f1f77bcf86cd799439011", "x"),
            ("k8s-short-name", "my-name", "my.name"),
            ("k8s-long-name", "my.name", "My"),
        ] {
            let known = Format::parse("string", format).expect(format);
            assert!(known.accepts(yes), "{format} {yes}");
            assert!(!known.accepts(no), "{format} {no}");
            // Whatever the result is.
            known.accepts(&"9".repeat(100_001));
        }
        assert_eq!(Format::parse("string", "nonsense"), None);
        assert_eq!(Format::parse("object", "date"), None);
        assert_eq!(Format::parse("number", "int32"), None);
    }
}
