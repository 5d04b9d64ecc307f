//! Writes metrics in Prometheus' text exposition format, version 0.0.4.

use std::fmt::Write;

pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A response to a scrape, under construction.
#[derive(Default)]
pub struct Page(String);

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Counter,
    Gauge,
    Histogram,
}

// Writing to a string does not fail.
impl Page {
    /// Writes the `HELP` and `TYPE` lines of a metric. The caller writes the metric's series next.
    pub fn family(&mut self, name: &str, kind: Kind, help: &str) {
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    /// Writes one sample. `at` is its time in milliseconds since 1970, for a value that was measured before the scrape.
    pub fn series(&mut self, name: &str, labels: &[(&str, &str)], value: f64, at: Option<i64>) {
        self.0.push_str(name);
        write_labels(&mut self.0, labels);
        let _ = match at {
            Some(at) => writeln!(self.0, " {value} {at}"),
            None => writeln!(self.0, " {value}"),
        };
    }

    /// Writes a metric that has a single series.
    pub fn single(&mut self, name: &str, kind: Kind, help: &str, labels: &[(&str, &str)], value: f64) {
        self.family(name, kind, help);
        self.series(name, labels, value, None);
    }

    /// Writes one series of a histogram. `counts` are not cumulative, and have one extra entry for values above the last bound.
    pub fn histogram(
        &mut self,
        name: &str,
        labels: &[(&str, &str)],
        bounds: &[f64],
        counts: impl Iterator<Item = u64>,
        sum: f64,
    ) {
        let mut set = String::new();
        write_labels(&mut set, labels);
        let bucket = match set.strip_suffix('}') {
            Some(open) => format!("{name}_bucket{open},le=\""),
            None => format!("{name}_bucket{{le=\""),
        };
        let mut total = 0;
        for (bound, count) in bounds.iter().chain(&[f64::INFINITY]).zip(counts) {
            total += count;
            self.0.push_str(&bucket);
            write_bound(&mut self.0, *bound);
            let _ = writeln!(self.0, "\"}} {total}");
        }
        let _ = writeln!(self.0, "{name}_sum{set} {sum}\n{name}_count{set} {total}");
    }

    /// Appends metrics that `prometheus-client` has encoded as OpenMetrics. That format omits `_total` from a counter's name in its help
    /// and type lines, so it is added here.
    pub fn open_metrics(&mut self, text: &str) {
        let mut help = "";
        for line in text.lines() {
            let mut words = line.splitn(4, ' ');
            match std::array::from_fn(|_| words.next().unwrap_or_default()) {
                ["#", "HELP", _, text] => help = text,
                ["#", "TYPE", name, "counter"] => self.family(&format!("{name}_total"), Kind::Counter, help),
                ["#", "TYPE", name, "histogram"] => self.family(name, Kind::Histogram, help),
                ["#", "TYPE", name, _] => self.family(name, Kind::Gauge, help),
                ["#", ..] => {}
                _ => self.0.extend([line, "\n"]),
            }
        }
    }

    pub fn finish(self) -> String {
        self.0
    }
}

fn write_labels(out: &mut String, labels: &[(&str, &str)]) {
    for (i, (key, value)) in labels.iter().enumerate() {
        out.extend([if i == 0 { "{" } else { "," }, key, "=\""]);
        value.chars().for_each(|c| match c {
            '\\' => out.push_str("\\\\"),
            '"' => out.push_str("\\\""),
            '\n' => out.push_str("\\n"),
            c => out.push(c),
        });
        out.push('"');
    }
    if !labels.is_empty() {
        out.push('}');
    }
}

/// Formats a bucket bound like Go's `%g`, because Prometheus 2 compares it as text, like any other label.
fn write_bound(out: &mut String, bound: f64) {
    if bound.is_infinite() {
        out.push_str("+Inf");
    } else if bound == 0.0 || (1e-4..1e6).contains(&bound) {
        let _ = write!(out, "{bound}");
    } else {
        let text = format!("{bound:e}");
        let (digits, exponent) = text.split_once('e').unwrap_or_default();
        let _ = write!(out, "{digits}e{:+03}", exponent.parse().unwrap_or(0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metric_label_values_are_escaped() {
        let mut page = Page::default();
        page.series("a", &[("x", "a\"b\\c\nd"), ("y", "")], 1.5, Some(7));
        assert_eq!(page.finish(), "a{x=\"a\\\"b\\\\c\\nd\",y=\"\"} 1.5 7\n");
    }

    #[test]
    fn bucket_bounds_are_formatted_like_floats_in_the_go_language() {
        let bounds = crate::exponential_buckets::<6>(1e-8, 10.0);
        let mut text = String::new();
        for bound in bounds.into_iter().chain([0.0, 604_800.0, 2_592_000.0]) {
            write_bound(&mut text, bound);
            text.push(' ');
        }
        let go = "1e-08 1e-07 1e-06 9.999999999999999e-06 9.999999999999999e-05 0.001 0 604800 2.592e+06 ";
        assert_eq!(text, go);
    }

    #[test]
    fn open_metrics_counters_get_their_total_suffix() {
        let mut page = Page::default();
        page.open_metrics("# HELP a Of a.\n# TYPE a counter\na_total 1\n# EOF\n");
        assert_eq!(page.finish(), "# HELP a_total Of a.\n# TYPE a_total counter\na_total 1\n");
    }
}
