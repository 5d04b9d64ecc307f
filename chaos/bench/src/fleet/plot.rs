//! Plots CPU time and memory against the number of pods, as an SVG. Both axes are logarithmic.

use std::collections::BTreeSet;

use super::report::Run;

const COLOURS: [&str; 5] = ["#d55e00", "#0072b2", "#999999", "#009e73", "#cc79a7"];
const WIDTH: f64 = 330.0;
const HEIGHT: f64 = 220.0;

/// A logarithmic axis whose ends are the whole powers of ten that enclose the plotted values.
struct Axis {
    lowest: i32,
    highest: i32,
}

impl Axis {
    fn around(values: impl Iterator<Item = f64> + Clone) -> Self {
        let powers = values.map(|value| value.max(1.0).log10().floor() as i32);
        Self { lowest: powers.clone().min().unwrap_or(0), highest: powers.max().unwrap_or(0) + 1 }
    }

    /// Returns the position of `value` on the axis, from 0 to 1.
    fn place(&self, value: f64) -> f64 {
        (value.max(1.0).log10() - f64::from(self.lowest)) / f64::from(self.highest - self.lowest)
    }

    fn ticks(&self) -> impl Iterator<Item = f64> {
        (self.lowest..=self.highest).map(|power| 10f64.powi(power))
    }
}

fn series(runs: &[Run]) -> impl Iterator<Item = (String, &'static str)> {
    let labels: BTreeSet<String> = runs.iter().map(Run::label).collect();
    labels.into_iter().zip(COLOURS.into_iter().cycle())
}

fn panel(runs: &[Run], title: &str, value: fn(&Run) -> f64) -> String {
    let across = Axis::around(runs.iter().map(|run| run.size.pods as f64));
    let up = Axis::around(runs.iter().map(value));
    let x = |pods| (across.place(pods) * WIDTH).round();
    let y = |value| ((1.0 - up.place(value)) * HEIGHT).round();
    let mut parts = vec![format!("<text y='-14' font-weight='bold'>{title}</text>")];
    for (tick, x) in across.ticks().map(|tick| (tick, x(tick))) {
        parts.push(format!("<path d='M{x} 0V{HEIGHT}' stroke='#ddd'/>"));
        parts.push(format!("<text x='{x}' y='{HEIGHT}' dy='18' text-anchor='middle'>{tick} pods</text>"));
    }
    for (tick, y) in up.ticks().map(|tick| (tick, y(tick))) {
        parts.push(format!("<path d='M0 {y}H{WIDTH}' stroke='#ddd'/>"));
        parts.push(format!("<text x='-6' y='{y}' dy='4' text-anchor='end'>{tick}</text>"));
    }
    for (label, colour) in series(runs) {
        let mut runs: Vec<&Run> = runs.iter().filter(|run| run.label() == label).collect();
        runs.sort_by_key(|run| run.size.pods);
        let mut points = Vec::new();
        for run in runs {
            let (x, y) = (x(run.size.pods as f64), y(value(run)));
            parts.push(format!("<circle cx='{x}' cy='{y}' r='4' fill='{colour}'/>"));
            points.push(format!("{x},{y}"));
        }
        parts.push(format!("<polyline points='{}' fill='none' stroke='{colour}' stroke-width='2'/>", points.join(" ")));
    }
    parts.join("\n")
}

pub fn svg(runs: &[Run]) -> String {
    let cpu = panel(runs, "CPU seconds to create and roll", |run| {
        run.step("create").cpu_seconds + run.step("roll").cpu_seconds
    });
    let memory = panel(runs, "Resident MB at rest", |run| run.step("rest").resident_mb);
    let legend =
        series(runs).map(|(label, colour)| format!("<tspan dx='24' fill='{colour}'>●</tspan> {}", escape(&label)));
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 880 320' font-family='sans-serif' font-size='12'>
<rect width='880' height='320' fill='white'/>
<g transform='translate(60 36)'>\n{cpu}\n</g>
<g transform='translate(495 36)'>\n{memory}\n</g>
<text x='36' y='304'>{}</text>
</svg>\n",
        legend.collect::<String>()
    )
}

/// Escapes text for the content of an element of SVG or HTML.
pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
