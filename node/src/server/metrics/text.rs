//! Prometheus' text format: families of series, each with its help and type once.
//!
//! This is the agent's only writer of that text. `prometheus-client` cannot replace it: it writes no timestamps on samples, and
//! metrics-server computes CPU rates from those of `/metrics/resource`.

use std::fmt::Write;

/// One series' labels, in the order in which they are shown.
pub(super) type Labels<'a> = Vec<(&'a str, &'a str)>;

/// A document under construction.
#[derive(Default)]
pub(super) struct Text(String);

/// What a family counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Counter,
    Gauge,
    Histogram,
}

impl Text {
    /// Begins a family; its series follow.
    pub(super) fn family(&mut self, name: &str, kind: Kind, help: &str) {
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    /// One series. `at` is in milliseconds since 1970, for values that were taken before they are asked for.
    pub(super) fn series(
        &mut self,
        name: &str,
        labels: &[(&str, &str)],
        value: f64,
        at: Option<i64>,
    ) {
        self.0.push_str(name);
        for (i, (key, value)) in labels.iter().enumerate() {
            self.0.push(if i == 0 { '{' } else { ',' });
            let _ = write!(self.0, "{key}=\"");
            value.chars().for_each(|c| match c {
                '\\' => self.0.push_str("\\\\"),
                '"' => self.0.push_str("\\\""),
                '\n' => self.0.push_str("\\n"),
                c => self.0.push(c),
            });
            self.0.push('"');
        }
        if !labels.is_empty() {
            self.0.push('}');
        }
        let _ = write!(self.0, " {value}");
        if let Some(at) = at {
            let _ = write!(self.0, " {at}");
        }
        self.0.push('\n');
    }

    pub(super) fn finish(self) -> String {
        self.0
    }
}

/// Nanoseconds as Prometheus counts time.
#[expect(
    clippy::cast_precision_loss,
    reason = "Prometheus counts in floating point"
)]
pub(super) fn seconds(nanoseconds: u64) -> f64 {
    nanoseconds as f64 / 1e9
}

/// Any count as Prometheus has it.
#[expect(
    clippy::cast_precision_loss,
    reason = "Prometheus counts in floating point"
)]
pub(super) fn count(value: u64) -> f64 {
    value as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_escaped() {
        let mut text = Text::default();
        text.family("a_total", Kind::Counter, "What it is.");
        text.series("a_total", &[("x", "a\"b\\c\nd"), ("y", "")], 1.5, Some(7));
        text.series("a_total", &[], 2e9, None);
        assert_eq!(
            text.finish(),
            "# HELP a_total What it is.\n# TYPE a_total counter\n\
             a_total{x=\"a\\\"b\\\\c\\nd\",y=\"\"} 1.5 7\na_total 2000000000\n"
        );
    }
}
