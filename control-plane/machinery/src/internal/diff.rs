//! Unified diffs of texts. Lines are matched as in Python's `difflib`, which upstream follows: the longest common run first.
//!
//! Other algorithms would produce different lines, and users see them in error messages. This module knows only text.

use std::collections::HashMap;
use std::fmt::Write;
use std::ops::Range;

/// Lines shown before and after a change.
const CONTEXT: usize = 3;
/// If the new text has at least this many lines, the diff does not start a match at a line that occurs frequently in it.
const POPULAR_FROM: usize = 200;
/// The limit on the work of one diff, counted as the number of lines plus the number of pairs of equal lines that it examines. Lines that
/// have not been matched when the limit is reached are shown as different. Ordinary objects need a few thousand units of work.
const PAIRS_LIMIT: usize = 4_000_000;

/// A run of `size` equal lines, which starts at line `a` of the old text and at line `b` of the new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Run {
    a: usize,
    b: usize,
    size: usize,
}

/// Returns the unified diff of two texts without its header, or an empty string if they are equal.
pub(super) fn unified(old: &str, new: &str) -> String {
    let (a, b): (Vec<&str>, Vec<&str>) = (old.split('\n').collect(), new.split('\n').collect());
    let runs = Matcher::new(&a, &b).runs();
    let mut out = String::new();
    for hunk in hunks(&changes(&runs, a.len(), b.len())) {
        write_hunk(&mut out, &a, &b, hunk);
    }
    out
}

struct Matcher<'t> {
    a: &'t [&'t str],
    b: &'t [&'t str],
    /// Maps each line of the diff's new text `b` to the line numbers at which it occurs, in ascending order.
    places: HashMap<&'t str, Vec<usize>>,
    pairs: usize,
}

impl<'t> Matcher<'t> {
    fn new(a: &'t [&'t str], b: &'t [&'t str]) -> Self {
        let mut places: HashMap<&str, Vec<usize>> = HashMap::new();
        for (index, line) in b.iter().enumerate() {
            places.entry(line).or_default().push(index);
        }
        if b.len() >= POPULAR_FROM {
            places.retain(|_, found| found.len() <= b.len() / 100 + 1);
        }
        Matcher { a, b, places, pairs: 0 }
    }

    /// Returns the runs of lines that the two texts have in common, ordered by position. The search finds the longest run, and then repeats
    /// on the lines before and after it.
    fn runs(mut self) -> Vec<Run> {
        let mut found = Vec::new();
        let mut open = vec![(0..self.a.len(), 0..self.b.len())];
        while let Some((a, b)) = open.pop()
            && self.pairs <= PAIRS_LIMIT
        {
            let run = self.longest(&a, &b);
            if run.size == 0 {
                continue;
            }
            for side in [(a.start..run.a, b.start..run.b), (run.a + run.size..a.end, run.b + run.size..b.end)] {
                if !side.0.is_empty() && !side.1.is_empty() {
                    open.push(side);
                }
            }
            found.push(run);
        }
        found.sort_unstable();
        found
    }

    /// Returns the longest run of equal lines within two ranges, or the first if several are equally long.
    fn longest(&mut self, a: &Range<usize>, b: &Range<usize>) -> Run {
        let mut best = Run { a: a.start, b: b.start, size: 0 };
        // How long a run ends at a line of `b` and at the line of `a` before.
        let mut lengths: HashMap<usize, usize> = HashMap::new();
        for i in a.clone() {
            let places = self.places.get(self.a[i]).map_or(&[][..], Vec::as_slice);
            let first = places.partition_point(|j| *j < b.start);
            let mut next = HashMap::new();
            for &j in places[first..].iter().take_while(|j| **j < b.end) {
                let before = j.checked_sub(1).and_then(|j| lengths.get(&j));
                let size = before.map_or(1, |length| length + 1);
                next.insert(j, size);
                if size > best.size {
                    (best.a, best.b, best.size) = (i + 1 - size, j + 1 - size, size);
                }
            }
            self.pairs += 1 + next.len();
            if self.pairs > PAIRS_LIMIT {
                break;
            }
            lengths = next;
        }
        self.extended(best, a, b)
    }

    /// Extends `run`, a sequence of lines that are equal in both texts, at both ends for as long as the lines are equal and within the
    /// ranges `a` and `b`. This also takes in lines that are not used to start a match because they occur too often.
    fn extended(&self, mut run: Run, a: &Range<usize>, b: &Range<usize>) -> Run {
        while run.a > a.start && run.b > b.start && self.a[run.a - 1] == self.b[run.b - 1] {
            (run.a, run.b, run.size) = (run.a - 1, run.b - 1, run.size + 1);
        }
        while run.a + run.size < a.end
            && run.b + run.size < b.end
            && self.a[run.a + run.size] == self.b[run.b + run.size]
        {
            run.size += 1;
        }
        run
    }
}

/// A range of lines in the old text, and the range of lines that replaces it in the new text.
#[derive(Clone, Debug)]
struct Change {
    a: Range<usize>,
    b: Range<usize>,
}

/// Returns the ranges of lines in which two texts differ, given the `runs` of lines that are equal in both. `a_end` and `b_end` are the
/// numbers of lines of the two texts.
fn changes(runs: &[Run], a_end: usize, b_end: usize) -> Vec<Change> {
    let (mut a, mut b) = (0, 0);
    let end = Run { a: a_end, b: b_end, size: 0 };
    let mut changes = Vec::new();
    for run in runs.iter().chain([&end]) {
        if a < run.a || b < run.b {
            changes.push(Change { a: a..run.a, b: b..run.b });
        }
        (a, b) = (run.a + run.size, run.b + run.size);
    }
    changes
}

/// Groups changes whose context lines touch into hunks.
fn hunks(changes: &[Change]) -> impl Iterator<Item = &[Change]> {
    changes.chunk_by(|one, next| next.a.start - one.a.end <= 2 * CONTEXT)
}

fn write_hunk(out: &mut String, a: &[&str], b: &[&str], hunk: &[Change]) {
    let (Some(first), Some(last)) = (hunk.first(), hunk.last()) else {
        return;
    };
    let before = CONTEXT.min(first.a.start);
    let after = CONTEXT.min(a.len() - last.a.end);
    let old = first.a.start - before..last.a.end + after;
    let new = first.b.start - before..last.b.end + after;
    writeln!(out, "@@ -{} +{} @@", hunk_range(&old), hunk_range(&new)).expect("writing to a String does not fail");
    let mut at = old.start;
    for change in hunk {
        lines(out, ' ', &a[at..change.a.start]);
        lines(out, '-', &a[change.a.clone()]);
        lines(out, '+', &b[change.b.clone()]);
        at = change.a.end;
    }
    lines(out, ' ', &a[at..old.end]);
}

fn lines(out: &mut String, sign: char, lines: &[&str]) {
    for line in lines {
        out.push(sign);
        out.push_str(line);
        out.push('\n');
    }
}

/// Formats a range for a hunk header as first line and line count. An empty range names the line before it.
fn hunk_range(range: &Range<usize>) -> String {
    match range.len() {
        1 => (range.start + 1).to_string(),
        0 => format!("{},0", range.start),
        length => format!("{},{length}", range.start + 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(old: &str, new: &str, expected: &str) {
        let lines = |text: &str| text.replace(' ', "\n");
        assert_eq!(unified(&lines(old), &lines(new)), expected, "{old} -> {new}");
    }

    #[test]
    fn unified_diff_matches_python_difflib() {
        check("a b c", "a b c", "");
        check("a b c", "a x c", "@@ -1,3 +1,3 @@\n a\n-b\n+x\n c\n");
        check("a", "b", "@@ -1 +1 @@\n-a\n+b\n");
        // The longest run decides, not the common beginning.
        check("a b", "a c a b", "@@ -1,2 +1,4 @@\n+a\n+c\n a\n b\n");
        // Six equal lines between two changes join them, seven do not.
        let joined = "@@ -1,8 +1,8 @@\n-x\n+X\n 1\n 2\n 3\n 4\n 5\n 6\n-y\n+Y\n";
        check("x 1 2 3 4 5 6 y", "X 1 2 3 4 5 6 Y", joined);
        let apart = "@@ -1,4 +1,4 @@\n-x\n+X\n 1\n 2\n 3\n@@ -6,4 +6,4 @@\n 5\n 6\n 7\n-y\n+Y\n";
        check("x 1 2 3 4 5 6 7 y", "X 1 2 3 4 5 6 7 Y", apart);
        check("a b c d e", "a b c d", "@@ -2,4 +2,3 @@\n b\n c\n d\n-e\n");
    }

    #[test]
    fn diff_of_pathological_texts_terminates() {
        let text = |step: usize| -> String { (0..100_000).map(|i| format!("{}\n", i * step % 149)).collect() };
        let (old, new) = (text(1), text(7));
        assert!(unified(&old, &new).len() > old.len());
    }
}
