//! The URL functions, which parse URLs as Go's `net/url` does.

use std::fmt;

use api_machinery::go_quote;
use indexmap::IndexMap;

use super::Row;
use crate::cost::CostRule;
use crate::cost_tracker::CostTracker;
use crate::error::Error;
use crate::value::{Key, Library, OwnedMap, Value};

pub(super) const ROWS: &[Row] = &[
    ("url", CostRule::ReadFirst, url, &["(string): url"]),
    ("isURL", CostRule::ONE, is_url, &["(string): bool"]),
    ("getScheme", CostRule::ONE, |_, url| part(url, |url| url.scheme.clone()), TEXT),
    ("getHost", CostRule::ONE, |_, url| part(url, |url| url.host.clone()), TEXT),
    ("getHostname", CostRule::ONE, |_, url| part(url, |url| url.name_and_port().0.to_owned()), TEXT),
    ("getPort", CostRule::ONE, |_, url| part(url, |url| url.name_and_port().1.to_owned()), TEXT),
    ("getEscapedPath", CostRule::ONE, |_, url| part(url, Url::escaped_path), TEXT),
    ("getQuery", CostRule::ONE, get_query, &["url.(): map(string, list(string))"]),
];

const TEXT: &[&str] = &["url.(): string"];

/// A URL's parts, decoded except for the query.
#[derive(Clone, Debug, Default)]
pub struct Url {
    scheme: String,
    user: Option<String>,
    /// The host, including the port.
    host: String,
    path: String,
    /// The URL's path as it was written, before percent-decoding.
    written_path: String,
    query: Option<String>,
}

impl Url {
    /// Parses an absolute URL or an absolute path, as they appear in HTTP requests.
    pub(crate) fn parse(text: &str) -> Result<Url, String> {
        Url::parts(text).map_err(|why| format!("parse {}: {why}", go_quote(text)))
    }

    fn parts(text: &str) -> Result<Url, String> {
        if text.bytes().any(|byte| byte < 0x20 || byte == 0x7f) {
            return Err("net/url: invalid control character in URL".to_owned());
        }
        if text.is_empty() {
            return Err("empty url".to_owned());
        }
        if text == "*" {
            return Ok(Url { path: "*".to_owned(), ..Url::default() });
        }
        let (scheme, rest) = split_scheme(text)?;
        let (rest, query) = match rest.split_once('?') {
            Some((rest, query)) => (rest, Some(query.to_owned())),
            None => (rest, None),
        };
        if !rest.starts_with('/') {
            return if scheme.is_empty() {
                Err("invalid URI for request".to_owned())
            } else {
                // `mailto:someone` has no parts.
                Ok(Url { scheme, query, ..Url::default() })
            };
        }
        let (authority, path) = match rest.strip_prefix("//") {
            Some(after) if !scheme.is_empty() || !after.starts_with('/') => {
                after.split_at(after.find('/').unwrap_or(after.len()))
            }
            _ => ("", rest),
        };
        let (user, host) = match authority.rsplit_once('@') {
            Some((user, host)) => (Some(user.to_owned()), host),
            None => (None, authority),
        };
        Ok(Url {
            scheme,
            user,
            host: read_host(host)?,
            path: unescape(path, false)?,
            written_path: path.to_owned(),
            query,
        })
    }

    fn name_and_port(&self) -> (&str, &str) {
        let colon = self.host.rfind(':').filter(|colon| {
            self.host[colon + 1..].bytes().all(|byte| byte.is_ascii_digit())
                && !self.host[*colon..].contains(']')
                && (self.host.starts_with('[') || self.host.find(':') == Some(*colon))
        });
        let (name, port) = match colon {
            Some(colon) => (&self.host[..colon], &self.host[colon + 1..]),
            None => (self.host.as_str(), ""),
        };
        let bare = name.strip_prefix('[').and_then(|name| name.strip_suffix(']'));
        (bare.unwrap_or(name), port)
    }

    /// Returns the escaped path, keeping the original spelling if that is a valid encoding.
    fn escaped_path(&self) -> String {
        let valid = |byte: u8| is_plain(byte) || b"!'()*[]%".contains(&byte);
        if self.written_path.bytes().all(valid) {
            return self.written_path.clone();
        }
        let mut escaped = String::new();
        for byte in self.path.bytes() {
            if is_plain(byte) { escaped.push(char::from(byte)) } else { escaped.push_str(&format!("%{byte:02X}")) }
        }
        escaped
    }
}

/// Returns whether Go's `net/url` package leaves this byte unescaped in the path of a URL.
fn is_plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-_.~$&+,/:;=@".contains(&byte)
}

fn split_scheme(text: &str) -> Result<(String, &str), String> {
    for (index, byte) in text.bytes().enumerate() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' => {}
            b'0'..=b'9' | b'+' | b'-' | b'.' if index > 0 => {}
            b':' if index == 0 => return Err("missing protocol scheme".to_owned()),
            b':' => return Ok((text[..index].to_lowercase(), &text[index + 1..])),
            _ => break,
        }
    }
    Ok((String::new(), text))
}

fn read_host(host: &str) -> Result<String, String> {
    let port = match host.strip_prefix('[') {
        Some(_) => match host.rfind(']') {
            Some(end) => &host[end + 1..],
            None => return Err("missing ']' in host".to_owned()),
        },
        None => host.rfind(':').map_or("", |colon| &host[colon..]),
    };
    let digits = port.strip_prefix(':').unwrap_or(port);
    if port.starts_with(':') == port.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return Err(format!("invalid port {} after host", go_quote(port)));
    }
    let allowed = |c: char| !c.is_ascii() || is_plain(c as u8) && c != '/' || "!'()*[]<>\"%".contains(c);
    if let Some(wrong) = host.chars().find(|c| !allowed(*c)) {
        return Err(format!("invalid character {} in host name", go_quote(&wrong.to_string())));
    }
    unescape(host, false)
}

/// Decodes percent escapes such as `%20`. If `query` is set, it also decodes `+` as a space.
fn unescape(text: &str, query: bool) -> Result<String, String> {
    let bytes = text.as_bytes();
    let mut plain = Vec::with_capacity(bytes.len());
    let mut index = 0;
    while let Some(&byte) = bytes.get(index) {
        index += 1;
        match byte {
            b'%' => {
                let digits = text.get(index..index + 2);
                let digits = digits.filter(|pair| pair.bytes().all(|byte| byte.is_ascii_hexdigit()));
                let value = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok());
                let Some(value) = value else {
                    let wrong: String = text[index - 1..].chars().take(3).collect();
                    return Err(format!("invalid URL escape {}", go_quote(&wrong)));
                };
                plain.push(value);
                index += 2;
            }
            b'+' if query => plain.push(b' '),
            byte => plain.push(byte),
        }
    }
    Ok(String::from_utf8_lossy(&plain).into_owned())
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.scheme.is_empty() {
            write!(f, "{}:", self.scheme)?;
        }
        if !self.host.is_empty() || self.user.is_some() {
            f.write_str("//")?;
            if let Some(user) = &self.user {
                write!(f, "{user}@")?;
            }
            f.write_str(&self.host)?;
        }
        f.write_str(&self.escaped_path())?;
        match &self.query {
            Some(query) => write!(f, "?{query}"),
            None => Ok(()),
        }
    }
}

type EvalResult<'v> = Result<Value<'v>, Error>;

fn url<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::String(text)] = arguments else {
        return Err(Error::no_such_overload());
    };
    tracker.text(text.len())?;
    match Url::parse(text) {
        Ok(url) => Ok(Value::Library(Library::Url(url.into()))),
        Err(why) => Err(format!("URL parse error during conversion from string: {why}").into()),
    }
}

fn is_url<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::String(text)] = arguments else {
        return Err(Error::no_such_overload());
    };
    tracker.text(text.len())?;
    Ok(Value::Bool(Url::parse(text).is_ok()))
}

fn part<'v>(arguments: &[Value<'v>], part: fn(&Url) -> String) -> EvalResult<'v> {
    match arguments {
        [Value::Library(Library::Url(url))] => Ok(Value::text(part(url))),
        _ => Err(Error::no_such_overload()),
    }
}

fn get_query<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::Library(Library::Url(url))] = arguments else {
        return Err(Error::no_such_overload());
    };
    let mut found: IndexMap<String, Vec<Value<'v>>> = IndexMap::new();
    let query = url.query.as_deref().unwrap_or_default();
    tracker.step(query.len())?;
    for pair in query.split('&').filter(|pair| !pair.is_empty() && !pair.contains(';')) {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        if let (Ok(key), Ok(value)) = (unescape(key, true), unescape(value, true)) {
            found.entry(key).or_default().push(Value::text(value));
        }
    }
    let entries = found.into_iter();
    let entries = entries.map(|(key, values)| (Key::String(key.into()), Value::list(values)));
    Ok(Value::Map(entries.collect::<OwnedMap<'_>>().into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, expected: Result<&str, &str>) {
        let parsed = Url::parse(text).map(|url| {
            let (name, port) = url.name_and_port();
            format!("{} {name} {port} {}", url.scheme, url.escaped_path())
        });
        let parsed = parsed.as_ref().map(String::as_str).map_err(String::as_str);
        assert_eq!(parsed, expected);
    }

    #[test]
    fn cel_url_function_parses_a_url_into_scheme_host_port_and_path() {
        check("https://example.com:80/a b", Ok("https example.com 80 /a%20b"));
        check("https://user:word@[::1]:443/x%2Fy?z#", Ok("https ::1 443 /x%2Fy"));
        check("/path", Ok("   /path"));
        check("example.com", Err("parse \"example.com\": invalid URI for request"));
        check("https://a:b:c/", Err("parse \"https://a:b:c/\": invalid port \":c\" after host"));
        check("https://a/%zz", Err("parse \"https://a/%zz\": invalid URL escape \"%zz\""));
        check(":x", Err("parse \":x\": missing protocol scheme"));
        check("", Err("parse \"\": empty url"));
    }
}
