//! Truncates long names, paths and values in error messages.
//!
//! One message may repeat a text that is as long as a request, and a response may hold many messages.

use std::fmt::{self, Display, Write};

/// The maximum number of bytes that a message shows of one value or explanation. Whole objects of ordinary size fit.
pub(crate) const MAX_SHOWN_BYTES: usize = 64 * 1024;
/// The maximum number of bytes of a field's path that an error message shows. The limit is needed because a name in the path may be as long
/// as a whole request.
pub(crate) const MAX_PATH_BYTES: usize = 1024;

/// Formats `what`, truncated to its first `max` bytes followed by `...` if it is longer. The rest is never written.
pub(crate) fn shown(what: impl Display, max: usize) -> String {
    let mut out = Limited { text: String::new(), max };
    if write!(out, "{what}").is_err() {
        out.text.push_str("...");
    }
    out.text
}

struct Limited {
    text: String,
    max: usize,
}

impl Write for Limited {
    fn write_str(&mut self, more: &str) -> fmt::Result {
        let mut end = more.len().min(self.max - self.text.len());
        while !more.is_char_boundary(end) {
            end -= 1;
        }
        self.text.push_str(&more[..end]);
        if end == more.len() { Ok(()) } else { Err(fmt::Error) }
    }
}

#[cfg(test)]
mod tests {
    use super::shown;

    #[test]
    fn long_text_is_truncated_in_messages() {
        assert_eq!(shown("größe", 7), "größe");
        assert_eq!(shown("größe", 3), "gr...");
        let list = serde_json::json!(["a", "b", {"c": 1}]);
        assert_eq!(shown(&list, 100), r#"["a","b",{"c":1}]"#);
        assert_eq!(shown(&list, 6), r#"["a","..."#);
    }
}
