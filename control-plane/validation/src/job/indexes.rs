//! Parses the strings that list the indexes of a Job's pods, such as `1,3-5`.

use api_machinery::go_quote;

/// Counts the Job completion indexes in a list such as `1,3-5`. They must be in increasing order and below `completions`.
///
/// # Errors
///
/// Returns upstream's message about the first invalid interval.
pub(super) fn count(text: &str, completions: i64) -> Result<i64, String> {
    let (mut total, mut last) = (0, None);
    if text.is_empty() {
        return Ok(total);
    }
    for part in text.split(',') {
        let (first, end) = interval(part, completions)?;
        if let Some(last) = last.filter(|last| *last >= first) {
            return Err(not_increasing(last, first));
        }
        total += end - first + 1;
        last = Some(end);
    }
    Ok(total)
}

/// Returns the lowest Job index that both index lists contain, if there is one. Intervals that cannot be parsed are skipped.
pub(super) fn overlap(left: &str, right: &str, completions: i64) -> Option<i64> {
    let intervals = |text: &'_ str| -> Vec<(i64, i64)> {
        let parts = text.split(',').filter(|_| !text.is_empty());
        parts.filter_map(|part| interval(part, completions).ok()).collect()
    };
    let (left, right) = (intervals(left), intervals(right));
    let (mut left, mut right) = (left.iter().peekable(), right.iter().peekable());
    while let (Some((a, b)), Some((c, d))) = (left.peek(), right.peek()) {
        if a <= d && c <= b {
            return Some(*a.max(c));
        }
        if a <= c {
            left.next()
        } else {
            right.next()
        };
    }
    None
}

fn interval(text: &str, completions: i64) -> Result<(i64, i64), String> {
    let index = |text: &str| match text.parse::<i64>() {
        Err(_) => Err(format!("cannot convert string to integer for index: {}", go_quote(text))),
        Ok(index) if index >= completions => Err(format!("too large index: {}", go_quote(text))),
        Ok(index) => Ok(index),
    };
    let Some((first, last)) = text.split_once('-') else {
        return index(text).map(|index| (index, index));
    };
    if last.contains('-') {
        return Err(format!(
            "the fragment {} violates the requirement that an index interval can have at most two parts separated by '-'",
            go_quote(text)
        ));
    }
    match (index(first)?, index(last)?) {
        (first, last) if first >= last => Err(not_increasing(first, last)),
        interval => Ok(interval),
    }
}

fn not_increasing(previous: i64, current: i64) -> String {
    format!("non-increasing order, previous: {previous}, current: {current}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_of_a_valid_job_index_list_are_counted_and_an_invalid_list_is_rejected() {
        for (text, expect) in [
            ("", Ok(0)),
            ("0", Ok(1)),
            ("0-2,4", Ok(4)),
            ("5", Err("too large index: \"5\"")),
            ("2,1", Err("non-increasing order, previous: 2, current: 1")),
            ("2-2", Err("non-increasing order, previous: 2, current: 2")),
            ("a", Err("cannot convert string to integer for index: \"a\"")),
            ("-1", Err("cannot convert string to integer for index: \"\"")),
            (
                "1-2-3",
                Err(
                    "the fragment \"1-2-3\" violates the requirement that an index interval can have at most two parts \
                     separated by '-'",
                ),
            ),
        ] {
            assert_eq!(count(text, 5), expect.map_err(str::to_owned), "{text}");
        }
    }

    #[test]
    fn overlaps_between_job_index_lists_are_found() {
        for (left, right, expect) in
            [("", "1", None), ("0-2", "3,4", None), ("0,4-6", "1-3,5", Some(5)), ("x,2", "1-3", Some(2))]
        {
            assert_eq!(overlap(left, right, 9), expect, "{left} {right}");
        }
    }
}
