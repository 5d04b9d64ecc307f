//! Errors as text for people.
//!
//! The Kubernetes client's errors display as `ApiError: MESSAGE: REASON (Status { status: Some(Failure), … })`. Any error can wrap one, so
//! that dump is removed where text leaves the process: in the log, in health checks, in Events and in a command's last line.

use std::borrow::Cow;
use std::error::Error;

/// The names of the Rust enum variants with which the Kubernetes client prefixes its error messages.
const PREFIXES: [&str; 4] = [
    "ApiError: ",
    "ServiceError: ",
    "HyperError: ",
    "HttpError: ",
];
const DUMP_START: &str = " (Status { status: ";
/// The possible endings of a `Status` debug dump. Its last field is `details`, whose own last field is a number.
const DUMP_ENDS: [&str; 2] = [", details: None })", " }) })"];

/// Formats an error and its sources as one line. A source whose text is already included is left out.
pub fn describe(error: &dyn Error) -> String {
    let sources = std::iter::successors(error.source(), |&error| error.source());
    let text = sources.fold(error.to_string(), |text, source| {
        let source = source.to_string();
        if text.contains(&source) {
            text
        } else {
            format!("{text}: {source}")
        }
    });
    without_debug_text(&text).into_owned()
}

/// The text without the debug output of the Kubernetes client. Quotes may be escaped, as in a line of the log.
pub fn without_debug_text(text: &str) -> Cow<'_, str> {
    let mut text = Cow::Borrowed(text);
    while let Some(shorter) = without_first_dump(&text) {
        text = shorter.into();
    }
    for prefix in PREFIXES {
        // A pod's own words may end in a prefix, as `MyServiceError: ` does.
        let begins_word = |text: &str, at: usize| !text[..at].ends_with(char::is_alphanumeric);
        let find = |text: &str| {
            text.match_indices(prefix)
                .map(|(at, _)| at)
                .find(|at| begins_word(text, *at))
        };
        while let Some(at) = find(&text) {
            text.to_mut().replace_range(at..at + prefix.len(), "");
        }
    }
    text
}

fn without_first_dump(text: &str) -> Option<String> {
    let (before, dump) = text.split_once(DUMP_START)?;
    let (_, message) = before.rsplit_once(PREFIXES[0])?;
    let ends = DUMP_ENDS.map(|end| Some(dump.find(end)? + end.len()));
    let after = &dump[ends.into_iter().flatten().min()?..];
    // The status is also the error's source, so a chain of causes repeats it.
    let repeated = after
        .strip_prefix(": ")
        .and_then(|rest| rest.strip_prefix(message));
    Some(format!("{before}{}", repeated.unwrap_or(after)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_prefixes_are_removed_only_as_whole_words() {
        let text = "probe: MyServiceError: x; ServiceError: y";
        assert_eq!(without_debug_text(text), "probe: MyServiceError: x; y");
    }
}
