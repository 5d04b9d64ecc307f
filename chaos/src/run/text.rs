//! Summarizes a run in a few lines of text.

use super::Run;
use crate::report::Statistics;

pub fn print(run: &Run) {
    if !run.history.operations.is_empty() {
        calls(run);
    }
    for why in &run.left_out {
        println!("left out: {why}");
    }
    for verdict in &run.verdicts {
        println!("{:14} {} ({} looked at)", verdict.checker, verdict.in_words(), verdict.looked_at);
        for violation in &verdict.violations {
            println!("    {violation}");
        }
    }
}

fn calls(run: &Run) {
    let statistics = Statistics::of(run);
    println!(
        "{} calls in {:.0} s, {} without a response; {} writes; median {:.1} ms, 99th {:.1} ms; {} elections; longest pause of writes {:.1} s",
        statistics.calls,
        run.length.as_secs_f64(),
        statistics.unknown,
        statistics.writes,
        statistics.median_ms,
        statistics.p99_ms,
        statistics.elections,
        statistics.longest_pause.as_secs_f64(),
    );
}
