//! The CEL functions for IP addresses and CIDR networks.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use api_machinery::go_quote;

use super::Row;
use crate::cost::CostRule;
use crate::cost_tracker::CostTracker;
use crate::error::Error;
use crate::value::{Library, Value};

pub(super) const ROWS: &[Row] = &[
    ("ip", CostRule::Address, ip, &["(string): ip", "cidr.(): ip"]),
    ("isIP", CostRule::ReadFirst, is_ip, &["(string): bool"]),
    ("ip.isCanonical", CostRule::ReadTwice, is_canonical, &["(string): bool"]),
    ("family", CostRule::ONE, |_, ip| about(ip, |ip| Value::Int(if ip.is_ipv4() { 4 } else { 6 })), &["ip.(): int"]),
    ("isUnspecified", CostRule::ONE, |_, ip| is(ip, |ip| ip.is_unspecified()), TEST),
    ("isLoopback", CostRule::ONE, |_, ip| is(ip, |ip| ip.is_loopback()), TEST),
    ("isLinkLocalMulticast", CostRule::ONE, |_, ip| is(ip, is_local_multicast), TEST),
    ("isLinkLocalUnicast", CostRule::ONE, |_, ip| is(ip, is_local_unicast), TEST),
    ("isGlobalUnicast", CostRule::ONE, |_, ip| is(ip, is_global_unicast), TEST),
    ("cidr", CostRule::ReadFirst, cidr, &["(string): cidr"]),
    ("isCIDR", CostRule::ReadFirst, is_cidr, &["(string): bool"]),
    ("containsIP", CostRule::HoldsAddress, contains_ip, &["cidr.(string): bool", "cidr.(ip): bool"]),
    ("containsCIDR", CostRule::HoldsNetwork, contains_cidr, &["cidr.(string): bool", "cidr.(cidr): bool"]),
    ("prefixLength", CostRule::ONE, prefix_length, &["cidr.(): int"]),
    ("masked", CostRule::ONE, masked, &["cidr.(): cidr"]),
    ("isMask", CostRule::ONE, is_mask, &["cidr.(): bool"]),
];

const TEST: &[&str] = &["ip.(): bool"];

/// A CIDR network, together with the IP address as it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cidr {
    pub(crate) address: IpAddr,
    pub(crate) length: u8,
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.length)
    }
}

impl Cidr {
    fn masked(self) -> Cidr {
        let address = match self.address {
            IpAddr::V4(address) => {
                let mask = u32::MAX.checked_shl(32 - u32::from(self.length)).unwrap_or(0);
                Ipv4Addr::from(u32::from(address) & mask).into()
            }
            IpAddr::V6(address) => {
                let mask = u128::MAX.checked_shl(128 - u32::from(self.length)).unwrap_or(0);
                Ipv6Addr::from(u128::from(address) & mask).into()
            }
        };
        Cidr { address, ..self }
    }

    fn holds(self, address: IpAddr) -> bool {
        let within = Cidr { address, length: self.length };
        address.is_ipv4() == self.address.is_ipv4() && within.masked() == self.masked()
    }
}

/// The reason why a string is not an IP address, and the rest of the string from the point at which parsing failed.
type ParseError<'t> = (&'static str, &'t str);

fn parse_v4(text: &str) -> Result<Ipv4Addr, ParseError<'_>> {
    let mut fields = [0_u8; 4];
    let (mut field, mut value, mut digits) = (0, 0_u16, 0);
    for (index, byte) in text.bytes().enumerate() {
        match byte {
            b'0'..=b'9' => {
                if digits == 1 && value == 0 {
                    return Err(("IPv4 field has octet with leading zero", ""));
                }
                value = value * 10 + u16::from(byte - b'0');
                digits += 1;
                if value > 255 {
                    return Err(("IPv4 field has value >255", ""));
                }
            }
            b'.' => {
                if index == 0 || index + 1 == text.len() || text.as_bytes()[index - 1] == b'.' {
                    return Err(("IPv4 field must have at least one digit", &text[index..]));
                }
                if field == 3 {
                    return Err(("IPv4 address too long", ""));
                }
                fields[field] = value as u8;
                (field, value, digits) = (field + 1, 0, 0);
            }
            _ => return Err(("unexpected character", &text[index..])),
        }
    }
    if field < 3 {
        return Err(("IPv4 address too short", ""));
    }
    fields[3] = value as u8;
    Ok(fields.into())
}

fn parse_v6(text: &str) -> Result<Ipv6Addr, ParseError<'_>> {
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    if let Some(index) = text.find(|c: char| !c.is_ascii_hexdigit() && c != ':' && c != '.') {
        return Err(match &text[index..] {
            rest if index == 0 || text.as_bytes()[index - 1] == b':' => {
                ("each colon-separated field must have at least one digit", rest)
            }
            rest => ("unexpected character, want colon", rest),
        });
    }
    if text.split(':').any(|field| field.len() > 4 && !field.contains('.')) {
        return Err(("each group must have 4 or less digits", text));
    }
    if text.matches("::").count() > 1 {
        return Err(("multiple :: in address", &text[text.rfind("::").unwrap_or(0) + 1..]));
    }
    if text.split(':').count() > 8 {
        Err(("trailing garbage after address", ""))
    } else {
        Err(("address string too short", ""))
    }
}

fn parse_address(text: &str) -> Result<IpAddr, String> {
    let separator = text.find(['.', ':', '%']).map(|index| text.as_bytes()[index]);
    let (bare, zone) = text.split_once('%').unwrap_or((text, ""));
    let parsed = match separator {
        Some(b'.') => parse_v4(text).map(IpAddr::V4),
        Some(b':') if text.contains('%') && zone.is_empty() => Err(("zone must be a non-empty string", "")),
        Some(b':') => parse_v6(bare).map(IpAddr::V6),
        Some(_) => Err(("missing IPv6 address", "")),
        None => Err(("unable to parse IP", "")),
    };
    let address = parsed.map_err(|(why, at)| {
        let quoted = go_quote(text);
        let at = if at.is_empty() { String::new() } else { format!(" (at {})", go_quote(at)) };
        format!("IP Address {quoted} parse error during conversion from string: ParseAddr({quoted}): {why}{at}")
    })?;
    if !zone.is_empty() {
        return Err(format!("IP address {} with zone value is not allowed", go_quote(text)));
    }
    not_mapped(address, text)
}

fn not_mapped(address: IpAddr, text: &str) -> Result<IpAddr, String> {
    match address {
        IpAddr::V6(inner) if inner.to_ipv4_mapped().is_some() => {
            Err(format!("IPv4-mapped IPv6 address {} is not allowed", go_quote(text)))
        }
        _ => Ok(address),
    }
}

fn parse_network(text: &str) -> Result<Cidr, String> {
    let reject = |why: String| {
        Err(format!(
            "network address parse error during conversion from string: netip.ParsePrefix({}): {why}",
            go_quote(text)
        ))
    };
    let Some((address, length)) = text.rsplit_once('/') else {
        return reject("no '/'".to_owned());
    };
    let parsed =
        if address.contains(':') { parse_v6(address).map(IpAddr::V6) } else { parse_v4(address).map(IpAddr::V4) };
    let address = match parsed {
        Ok(address) => address,
        Err((why, _)) => return reject(format!("ParseAddr({}): {why}", go_quote(address))),
    };
    let plain = !length.is_empty()
        && length.bytes().all(|byte| byte.is_ascii_digit())
        && (length.len() == 1 || !length.starts_with('0'));
    if !plain {
        return reject(format!("bad bits after slash: {}", go_quote(length)));
    }
    let most = if address.is_ipv4() { 32 } else { 128 };
    match length.parse::<u8>() {
        Ok(length) if length <= most => not_mapped(address, text).map(|address| Cidr { address, length }),
        _ => reject("prefix length out of range".to_owned()),
    }
}

fn is_local_multicast(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.octets()[..3] == [224, 0, 0],
        IpAddr::V6(address) => address.segments()[0] & 0xff0f == 0xff02,
    }
}

fn is_local_unicast(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.segments()[0] & 0xffc0 == 0xfe80,
    }
}

fn is_global_unicast(address: IpAddr) -> bool {
    let everybody = address == IpAddr::V4(Ipv4Addr::BROADCAST);
    !everybody
        && !address.is_unspecified()
        && !address.is_loopback()
        && !address.is_multicast()
        && !is_local_unicast(address)
}

type EvalResult<'v> = Result<Value<'v>, Error>;

fn about<'v>(arguments: &[Value<'v>], what: fn(IpAddr) -> Value<'static>) -> EvalResult<'v> {
    match arguments {
        [Value::Library(Library::Ip(address))] => Ok(what(*address)),
        _ => Err(Error::no_such_overload()),
    }
}

fn is<'v>(arguments: &[Value<'v>], test: fn(IpAddr) -> bool) -> EvalResult<'v> {
    match arguments {
        [Value::Library(Library::Ip(address))] => Ok(Value::Bool(test(*address))),
        _ => Err(Error::no_such_overload()),
    }
}

fn ip<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::String(text)] => Ok(Value::Library(Library::Ip(parse_address(text)?))),
        [Value::Library(Library::Cidr(network))] => Ok(Value::Library(Library::Ip(network.address))),
        _ => Err(Error::no_such_overload()),
    }
}

fn is_ip<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::String(text)] => Ok(Value::Bool(parse_address(text).is_ok())),
        _ => Err(Error::no_such_overload()),
    }
}

fn is_canonical<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::String(text)] => Ok(Value::Bool(parse_address(text)?.to_string() == **text)),
        _ => Err(Error::no_such_overload()),
    }
}

fn cidr<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::String(text)] = arguments else {
        return Err(Error::no_such_overload());
    };
    match parse_network(text) {
        Ok(network) => Ok(Value::Library(Library::Cidr(network))),
        Err(why) => Err(format!("network address parse error during conversion from string: {why}").into()),
    }
}

fn is_cidr<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::String(text)] => Ok(Value::Bool(parse_network(text).is_ok())),
        _ => Err(Error::no_such_overload()),
    }
}

fn contains_ip<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::Library(Library::Cidr(network)), other] = arguments else {
        return Err(Error::no_such_overload());
    };
    let address = match other {
        Value::Library(Library::Ip(address)) => Some(*address),
        Value::String(text) => parse_address(text).ok(),
        _ => None,
    };
    let address = address.ok_or_else(Error::no_such_overload)?;
    Ok(Value::Bool(network.holds(address)))
}

fn contains_cidr<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::Library(Library::Cidr(network)), other] = arguments else {
        return Err(Error::no_such_overload());
    };
    let other = match other {
        Value::Library(Library::Cidr(other)) => *other,
        Value::String(text) => parse_network(text)
            .map_err(|why| Error::from(format!("network address parse error during conversion from string: {why}")))?,
        _ => return Err(Error::no_such_overload()),
    };
    let within = network.length <= other.length && network.holds(other.address);
    Ok(Value::Bool(within))
}

fn prefix_length<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::Library(Library::Cidr(network))] => Ok(Value::Int(network.length.into())),
        _ => Err(Error::no_such_overload()),
    }
}

fn is_mask<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::Library(Library::Cidr(network))] => Ok(Value::Bool(*network == network.masked())),
        _ => Err(Error::no_such_overload()),
    }
}

fn masked<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::Library(Library::Cidr(network))] => Ok(Value::Library(Library::Cidr(network.masked()))),
        _ => Err(Error::no_such_overload()),
    }
}
