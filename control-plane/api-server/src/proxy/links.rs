//! Rewrites the links in proxied HTML pages, so that links to the page's own server go through the API again.
//!
//! A page is rewritten while it is streamed. Everything except those links is preserved byte for byte.

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::StatusCode;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HeaderName};

use crate::endpoints::Response;
use crate::endpoints::body::ResponseBody;
use crate::endpoints::negotiation::media_type;

/// The maximum length of a tag, in bytes. After a longer tag, the page is passed on unchanged.
const MAX_TAG_BYTES: usize = 16 << 10;

/// The attributes that hold links, by the tag's name.
const ATTRIBUTES: [(&str, &[&str]); 25] = [
    ("a", &["href"]),
    ("applet", &["codebase"]),
    ("area", &["href"]),
    ("audio", &["src"]),
    ("base", &["href"]),
    ("blockquote", &["cite"]),
    ("body", &["background"]),
    ("button", &["formaction"]),
    ("command", &["icon"]),
    ("del", &["cite"]),
    ("embed", &["src"]),
    ("form", &["action"]),
    ("frame", &["longdesc", "src"]),
    ("head", &["profile"]),
    ("html", &["manifest"]),
    ("iframe", &["longdesc", "src"]),
    ("img", &["longdesc", "src", "usemap"]),
    ("input", &["src", "usemap", "formaction"]),
    ("ins", &["cite"]),
    ("link", &["href"]),
    ("object", &["classid", "codebase", "data", "usemap"]),
    ("q", &["cite"]),
    ("script", &["src"]),
    ("source", &["src"]),
    ("video", &["poster", "src"]),
];

/// The HTML elements whose content is raw text, even if it looks like markup.
const TEXT_ONLY: [&str; 8] = ["iframe", "noembed", "noframes", "script", "style", "textarea", "title", "xmp"];

/// Rewrites the links in a proxied response, if it is a complete, uncompressed HTML page. `lead` returns the replacement for a link.
pub(super) fn adapt<F>(response: &mut Response, lead: F)
where
    F: Fn(&str) -> Option<String> + Send + 'static,
{
    let header = |name: HeaderName| response.headers.get(name).and_then(|v| v.to_str().ok());
    let is_page = media_type(header(CONTENT_TYPE).unwrap_or_default()) == "text/html";
    let is_whole = response.status != StatusCode::PARTIAL_CONTENT;
    if !is_page || !is_whole || header(CONTENT_ENCODING).is_some() {
        return;
    }
    let body = match std::mem::take(&mut response.body) {
        ResponseBody::Stream(body) => body,
        other => {
            response.body = other;
            return;
        }
    };
    response.headers.remove(CONTENT_LENGTH);
    let mut page = Page::new(lead);
    let pieces = body.map(Some).chain(stream::iter([None]));
    let pieces = pieces.map(move |piece| match piece {
        Some(piece) => piece.map(|bytes| Bytes::from(page.push(&bytes))),
        None => Ok(std::mem::take(&mut page.pending).into()),
    });
    response.body = ResponseBody::Stream(Box::pin(pieces));
}

enum State {
    Markup,
    /// The HTML parser is inside a comment or a raw text element such as `<script>`, which ends at this string.
    Until(String),
    /// Link rewriting has stopped, and the rest of the HTML page passes through unchanged.
    GivenUp,
}

struct Page<F> {
    lead: F,
    state: State,
    /// The buffered bytes of a piece of HTML markup, such as a tag, whose end has not arrived yet.
    pending: Vec<u8>,
}

impl<F: Fn(&str) -> Option<String>> Page<F> {
    fn new(lead: F) -> Self {
        Self { lead, state: State::Markup, pending: Vec::new() }
    }

    /// Consumes the next bytes of the page, and returns the output that is ready to be sent.
    fn push(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut text = std::mem::take(&mut self.pending);
        text.extend_from_slice(bytes);
        let mut out = Vec::with_capacity(text.len());
        let mut done = 0;
        while done < text.len() {
            let Some(length) = self.step(&text[done..], &mut out) else {
                break;
            };
            done += length;
        }
        self.pending = text.split_off(done);
        out
    }

    /// Processes the next part of the HTML in `text`, such as a tag or a run of text, and writes it to `out` with its links rewritten.
    /// Returns the number of bytes of `text` that it consumed, or `None` if more input is needed.
    fn step(&mut self, text: &[u8], out: &mut Vec<u8>) -> Option<usize> {
        let length = match &self.state {
            State::GivenUp => text.len(),
            State::Until(end) => {
                let end = end.as_bytes();
                let mut windows = text.windows(end.len());
                match windows.position(|position| position.eq_ignore_ascii_case(end)) {
                    Some(position) => {
                        self.state = State::Markup;
                        position
                    }
                    // The letters may be cut in two.
                    None => Some(text.len().saturating_sub(end.len() - 1)).filter(|l| *l > 0)?,
                }
            }
            State::Markup => match text.iter().position(|b| *b == b'<') {
                Some(0) => return self.markup(text, out),
                position => position.unwrap_or(text.len()),
            },
        };
        out.extend_from_slice(&text[..length]);
        Some(length)
    }

    /// Processes text that begins with `<`. Returns the length consumed, or `None` if the markup is incomplete.
    fn markup(&mut self, text: &[u8], out: &mut Vec<u8>) -> Option<usize> {
        const COMMENT: &[u8] = b"<!--";
        if text.starts_with(COMMENT) {
            self.state = State::Until("-->".into());
            // The dashes may be those of the comment's end.
            out.extend_from_slice(b"<!");
            return Some(2);
        }
        if COMMENT.starts_with(text) {
            return None;
        }
        if !text[1].is_ascii_alphabetic() {
            out.push(b'<');
            return Some(1);
        }
        let Some(tag) = Tag::parse(text) else {
            if text.len() > MAX_TAG_BYTES {
                self.state = State::GivenUp;
                return Some(0);
            }
            return None;
        };
        let known = ATTRIBUTES.iter().find(|(name, _)| *name == tag.name);
        let mut copied = 0;
        for (name, value) in &tag.attributes {
            let is_link = known.is_some_and(|(_, links)| links.contains(&name.as_str()));
            let link = std::str::from_utf8(&text[value.clone()]).ok();
            if let Some(link) = link.filter(|_| is_link).and_then(|link| (self.lead)(link)) {
                out.extend_from_slice(&text[copied..value.start]);
                out.extend_from_slice(link.as_bytes());
                copied = value.end;
            }
        }
        out.extend_from_slice(&text[copied..tag.end]);
        if TEXT_ONLY.contains(&tag.name.as_str()) {
            self.state = State::Until(format!("</{}", tag.name));
        }
        Some(tag.end)
    }
}

/// A parsed HTML start tag. The names of the tag and of its attributes are in lower case.
struct Tag {
    name: String,
    /// Each attribute's name and the byte range of its value.
    attributes: Vec<(String, std::ops::Range<usize>)>,
    end: usize,
}

impl Tag {
    /// Parses a start tag. Returns `None` if the tag does not end within `text`.
    fn parse(text: &[u8]) -> Option<Self> {
        // Where the next byte for which this is true is.
        let next = |from: usize, is_wanted: fn(u8) -> bool| {
            let position = text[from..].iter().position(|b| is_wanted(*b));
            position.map(|position| from + position)
        };
        let lower = |from: usize, to: usize| String::from_utf8_lossy(&text[from..to]).to_lowercase();
        let mut at = next(1, |b| is_space(b) || matches!(b, b'/' | b'>'))?;
        let name = lower(1, at);
        let mut attributes = Vec::new();
        loop {
            at = next(at, |b| !is_space(b) && b != b'/')?;
            if text[at] == b'>' {
                let end = at + 1;
                return Some(Self { name, attributes, end });
            }
            // A name may begin with what ends the others.
            let end = next(at + 1, |b| is_space(b) || matches!(b, b'/' | b'>' | b'='))?;
            let attribute = lower(at, end);
            at = next(end, |b| !is_space(b))?;
            if text[at] != b'=' {
                continue;
            }
            let start = next(at + 1, |b| !is_space(b))?;
            let (value, after) = match text[start] {
                b'"' => quoted(start, next(start + 1, |b| b == b'"')?),
                b'\'' => quoted(start, next(start + 1, |b| b == b'\'')?),
                _ => {
                    let end = next(start, |b| is_space(b) || b == b'>')?;
                    (start..end, end)
                }
            };
            attributes.push((attribute, value));
            at = after;
        }
    }
}

fn quoted(start: usize, end: usize) -> (std::ops::Range<usize>, usize) {
    (start + 1..end, end + 1)
}

fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | b'\x0c')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asserts that `page` is rewritten to `expect`, for every chunk size in which it can arrive.
    fn check(page: &str, expect: &str) {
        for size in 1..=page.len() {
            let lead = |link: &str| link.starts_with('/').then(|| format!("/p{link}"));
            let mut changed = Page::new(lead);
            let mut out = Vec::new();
            for piece in page.as_bytes().chunks(size) {
                out.extend(changed.push(piece));
            }
            out.extend(changed.pending);
            assert_eq!(String::from_utf8_lossy(&out), expect, "pieces of {size}");
        }
    }

    #[test]
    fn links_in_a_proxied_html_page_get_the_proxy_prefix_and_all_other_text_is_unchanged() {
        for (page, expect) in [
            ("<a href=\"/x\">/x</a>", "<a href=\"/p/x\">/x</a>"),
            (
                "<A Class=b HREF = '/x?a&amp;b' /><img src=/y alt=\"<a href='/z'>\">",
                "<A Class=b HREF = '/p/x?a&amp;b' /><img src=/p/y alt=\"<a href='/z'>\">",
            ),
            ("<a href=x title=/y><p src=\"/z\">", "<a href=x title=/y><p src=\"/z\">"),
            ("<!--><a href=/1><!-- <a href=/2> --><a href=/3>", "<!--><a href=/p/1><!-- <a href=/2> --><a href=/p/3>"),
            (
                "<script src=\"/s\">a<b; '<a href=\"/x\">'</SCRIPT><a href=/4>",
                "<script src=\"/p/s\">a<b; '<a href=\"/x\">'</SCRIPT><a href=/p/4>",
            ),
            ("1 < 2 </a href=/x> <a href=\"/x", "1 < 2 </a href=/x> <a href=\"/x"),
        ] {
            check(page, expect);
        }
    }

    #[test]
    fn html_link_rewriter_passes_an_overlong_unterminated_tag_through_unchanged() {
        let mut page = Page::new(|_: &str| None);
        let long = format!("<a href=\"{}", "x".repeat(MAX_TAG_BYTES));
        assert_eq!(page.push(long.as_bytes()), long.as_bytes());
        assert_eq!(page.push(b"<a"), b"<a");
    }
}
