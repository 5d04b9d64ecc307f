//! Formats errors as text for people.
//!
//! The Kubernetes client's errors display as `ApiError: MESSAGE: REASON (Status { status: Some(Failure), … })`. Any error can wrap such an
//! error, so that debug dump is removed where text leaves the process: in the log, in health checks, in Events and in a command's last
//! line.

use std::borrow::Cow;
use std::error::Error;

/// The names of the Rust enum variants with which the Kubernetes client prefixes its error messages.
const PREFIXES: [&str; 4] = ["ApiError: ", "ServiceError: ", "HyperError: ", "HttpError: "];
const DUMP_START: &str = " (Status { status: ";
/// The texts with which the `Debug` output of an API `Status` can end, used to find that output within an error message. They follow from
/// its last field, `details`, which is either `None` or a struct whose last field is a number.
const DUMP_ENDS: [&str; 2] = [", details: None })", " }) })"];

/// Formats an error and its sources as one line. A source whose text is already included is left out.
pub fn describe(error: &dyn Error) -> String {
    let sources = std::iter::successors(error.source(), |&error| error.source());
    describe_chain(error.to_string(), sources.map(|source| source.to_string()))
}

/// Joins a message and the messages of its causes. Many errors include their source in their own message, so a cause whose text is
/// already there is left out.
pub fn describe_chain(message: String, causes: impl Iterator<Item = String>) -> String {
    let text =
        causes.fold(message, |text, cause| if text.contains(&cause) { text } else { format!("{text}: {cause}") });
    without_debug_text(&text).into_owned()
}

/// Cleans up an error chain for display, like [`describe_chain`], but takes the chain as the text that `{error:#}` prints.
pub(crate) fn describe_text(text: &str) -> String {
    let text = without_debug_text(text);
    let mut parts = Vec::from_iter(text.split(": "));
    while let Some(repeated) = repeated_at_end(&parts) {
        parts.truncate(parts.len() - repeated);
    }
    parts.join(": ")
}

/// Returns the smallest `n` for which the last `n` elements of `parts` equal the `n` elements before them, or `None` if there is none.
fn repeated_at_end(parts: &[&str]) -> Option<usize> {
    (1..=parts.len() / 2).find(|count| {
        let (before, end) = parts.split_at(parts.len() - count);
        before.ends_with(end)
    })
}

/// Returns `text` without the `Debug` output that the Kubernetes client puts into its error messages. That output is also recognized if its
/// quotes are escaped, as they are in a log line.
pub fn without_debug_text(text: &str) -> Cow<'_, str> {
    let mut text = Cow::Borrowed(text);
    while let Some(shorter) = without_first_dump(&text) {
        text = shorter.into();
    }
    for prefix in PREFIXES {
        // A pod's own words may end in a prefix, as `MyServiceError: ` does.
        let begins_word = |text: &str, at: usize| !text[..at].ends_with(char::is_alphanumeric);
        let find = |text: &str| text.match_indices(prefix).map(|(at, _)| at).find(|at| begins_word(text, *at));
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
    let repeated = after.strip_prefix(": ").and_then(|rest| rest.strip_prefix(message));
    Some(format!("{before}{}", repeated.unwrap_or(after)))
}

/// Returns `text` with its control characters escaped, so that what a user has written can neither begin a line nor command a terminal.
pub fn on_one_line(text: &str) -> Cow<'_, str> {
    let is_special = |c: char| c.is_control() && c != '\t' || matches!(c, '\u{2028}' | '\u{2029}');
    if !text.contains(is_special) {
        return text.into();
    }
    let mut line = String::new();
    for c in text.chars() {
        if is_special(c) { line.extend(c.escape_default()) } else { line.push(c) }
    }
    line.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_of_a_user_begins_no_line_and_commands_no_terminal() {
        assert_eq!(on_one_line("é\r\nERROR\x1b[31m\t"), "é\\r\\nERROR\\u{1b}[31m\t");
    }

    #[test]
    fn error_cause_that_is_already_part_of_the_error_message_is_printed_only_once() {
        let chains: [(&[&str], &str); 4] = [
            (&["sync", "read a", "denied"], "sync: read a: denied"),
            (&["read a: denied", "denied"], "read a: denied"),
            (&["denied", "denied"], "denied"),
            (&["sync", "a: b: full", "b: full", "full"], "sync: a: b: full"),
        ];
        for (chain, expected) in chains {
            let causes = chain[1..].iter().map(|cause| (*cause).to_owned());
            assert_eq!(describe_chain(chain[0].to_owned(), causes), expected);
            assert_eq!(describe_text(&chain.join(": ")), expected);
        }
    }

    #[test]
    fn kube_client_error_prefixes_are_removed_from_messages_only_as_whole_words() {
        let text = "probe: MyServiceError: x; ServiceError: y";
        assert_eq!(without_debug_text(text), "probe: MyServiceError: x; y");
    }
}
