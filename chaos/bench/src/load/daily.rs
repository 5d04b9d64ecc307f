//! Estimates what a server costs in a day of real use: the cost of an idle server, plus the cost of each kind of write multiplied by its
//! daily count.

use super::report::{Role, Run, Step};
use crate::store::report::{row, table};

const SECONDS_A_DAY: usize = 86_400;

/// One item of the daily resource cost: either one kind of write or one idle second. It has the number of occurrences per day, and the CPU
/// time and disk writes of each occurrence.
#[derive(Debug, PartialEq)]
struct Share {
    name: String,
    daily: usize,
    cpu_seconds_each: f64,
    written_mb_each: f64,
}

/// Returns the components of a server's CPU time and disk writes over one day. The first is the cost of an idle second, and it is followed
/// by the cost of one write of each kind. Each also says how often it occurs in a day. The list is empty if the benchmark has no idle step.
///
/// What an idle server would have used during a step is subtracted from the cost of the step's writes, so that it is not counted twice.
fn shares(steps: &[Step]) -> Vec<Share> {
    let Some(idle) = steps.iter().find(|step| step.role == Role::Idle) else {
        return Vec::new();
    };
    let rest = Share {
        name: "an idle second".into(),
        daily: SECONDS_A_DAY,
        cpu_seconds_each: idle.cpu_seconds / idle.seconds,
        written_mb_each: idle.written_mb / idle.seconds,
    };
    let mut shares = Vec::new();
    for step in steps {
        if let Role::Writes { count, daily } = step.role {
            let each = |used: f64, at_rest: f64| (used - at_rest * step.seconds).max(0.0) / count as f64;
            shares.push(Share {
                name: step.name.clone(),
                daily,
                cpu_seconds_each: each(step.cpu_seconds, rest.cpu_seconds_each),
                written_mb_each: each(step.written_mb, rest.written_mb_each),
            });
        }
    }
    shares.insert(0, rest);
    shares
}

pub fn print(runs: &[Run]) {
    for run in runs {
        let shares = shares(&run.medians());
        if shares.is_empty() {
            return;
        }
        let mut table = table([run.server.as_str(), "CPU µs each", "KB each", "a day", "CPU s a day", "MB a day"]);
        let (mut all_cpu, mut all_written) = (0.0, 0.0);
        for share in shares {
            let cpu = share.cpu_seconds_each * share.daily as f64;
            let written = share.written_mb_each * share.daily as f64;
            let cells = [
                format!("{:.0}", share.cpu_seconds_each * 1e6),
                format!("{:.1}", share.written_mb_each * 1e3),
                share.daily.to_string(),
                format!("{cpu:.0}"),
                format!("{written:.0}"),
            ];
            table.add_row(row(&share.name, cells));
            all_cpu += cpu;
            all_written += written;
        }
        let sums = [format!("{all_cpu:.0}"), format!("{all_written:.0}")];
        let blank = std::iter::repeat_n(String::new(), 3);
        table.add_row(row("a whole day", blank.chain(sums)));
        println!("\n{table}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cost_per_write_excludes_what_an_idle_server_would_have_used_in_the_same_time() {
        let step =
            |role, seconds, cpu_seconds, written_mb| Step { role, seconds, cpu_seconds, written_mb, ..Step::default() };
        let writes = Role::Writes { count: 4, daily: 100 };
        let steps = [step(writes, 8.0, 6.0, 1.0), step(Role::Plain, 1.0, 9.0, 9.0), step(Role::Idle, 4.0, 1.0, 2.0)];
        let found =
            shares(&steps).into_iter().map(|share| (share.daily, share.cpu_seconds_each, share.written_mb_each));
        assert_eq!(found.collect::<Vec<_>>(), [(86_400, 0.25, 0.5), (100, 1.0, 0.0)]);
        assert!(shares(&steps[..2]).is_empty());
    }
}
