//! Implements `bench api --start`, which compares several servers. They take turns under the same load, so that other activity on the
//! machine affects all of them alike.

use anyhow::Result;

use super::api::{self, ApiArgs};
use super::masters::Masters;
use super::measure::Row;
use super::store::Start;
use super::store::report::{median, row, table};

pub async fn run(args: ApiArgs) -> Result<()> {
    let mut all = vec![Vec::new(); args.start.len()];
    for round in 0..usize::from(args.rounds) {
        // Each round begins with another server.
        for turn in round..round + args.start.len() {
            let server = turn % args.start.len();
            println!("round {}: {}", round + 1, args.start[server].name);
            all[server].push(one_round(&args.start[server], args.clone()).await?);
        }
    }
    print(&args.start, &all);
    Ok(())
}

async fn one_round(start: &Start, mut args: ApiArgs) -> Result<Vec<Row>> {
    let masters = Masters::start(start, args.masters, &args.data_dir).await?;
    args.pid.clone_from(&masters.pids);
    let rows = api::measure(&masters.configs, args).await;
    masters.stop().await?;
    rows
}

/// Prints the comparison of the servers. `all` holds the rows of each round of each server.
fn print(servers: &[Start], all: &[Vec<Vec<Row>>]) {
    let mut table =
        table(["", "server", "ops/s", "slowest", "fastest", "p99 ms", "CPU µs/op", "written KB/op", "rate"]);
    for (part, first) in all[0][0].iter().enumerate() {
        let reference = median(all[0].iter().map(|round| round[part].rate()));
        for (server, rounds) in servers.iter().zip(all) {
            let rows = || rounds.iter().map(|round| &round[part]);
            let rates = || rows().map(Row::rate);
            let p99 = rows().filter_map(|row| row.latency_ms(0.99));
            let cells = [
                server.name.clone(),
                format!("{:.0}", median(rates())),
                format!("{:.0}", rates().fold(f64::INFINITY, f64::min)),
                format!("{:.0}", rates().fold(0.0, f64::max)),
                match first.latency {
                    Some(_) => format!("{:.1}", median(p99)),
                    None => String::new(),
                },
                format!("{:.1}", 1000.0 * median(rows().filter_map(Row::cpu_ms))),
                format!("{:.1}", median(rows().filter_map(Row::written_kb))),
                format!("{:.2}x", median(rates()) / reference),
            ];
            table.add_row(row(first.name, cells));
        }
    }
    println!("medians of {} rounds\n{table}", all[0].len());
}
