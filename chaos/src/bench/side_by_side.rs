//! `bench api --start`: servers take turns under one load, so that whatever else happens on the machine hits all of them.

use std::fs::File;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::process::Command;

use super::api::{self, ApiArgs};
use super::measure::Row;
use super::store::report::{median, row, table};
use super::store::{Start, free_ports};
use super::{Connection, Kubeconfig, STOP_LIMIT, cpu};
use crate::stop::stop;
use crate::wait::until;

const START_LIMIT: Duration = Duration::from_secs(60);

pub async fn run(args: ApiArgs) -> Result<()> {
    std::fs::create_dir_all(&args.data_dir)?;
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
    let folder = args
        .data_dir
        .join(format!("{}-{}", start.name, std::process::id()));
    let log_path = args.data_dir.join(format!("{}.log", start.name));
    let log = File::create(&log_path)?;
    let ports = free_ports(2)?;
    let server = Command::new(&start.program)
        .args(["server", "--disable-agent", "--store-client-port=0"])
        .args(["--bind-address=127.0.0.1", "--advertise-address=127.0.0.1"])
        // A range for each of many thousand nodes.
        .arg("--cluster-cidr=10.128.0.0/9")
        .arg(format!("--https-port={}", ports[0]))
        .arg(format!("--store-peer-port={}", ports[1]))
        .arg("--data-dir")
        .arg(&folder)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot start {}", start.program.display()))?;
    let ready = until(START_LIMIT, async || {
        let config = Kubeconfig::read(&folder.join("server/admin.kubeconfig"))?;
        Connection::open(&config).await?.get("/readyz").await?;
        Ok(config)
    });
    let config = ready
        .await
        .with_context(|| format!("see {}", log_path.display()))?;
    let pid = server.id().context("the server has exited")?;
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
    args.pid.push(pid);
    for child in children.split_whitespace() {
        args.pid.push(child.parse()?);
    }
    cpu::at_rest(&args.pid).await?;
    let rows = api::measure(config, args).await;
    stop(server, STOP_LIMIT).await?;
    std::fs::remove_dir_all(&folder)?;
    rows
}

/// `all` has the rows of each round of each server.
fn print(servers: &[Start], all: &[Vec<Vec<Row>>]) {
    let mut table = table([
        "",
        "server",
        "ops/s",
        "slowest",
        "fastest",
        "p99 ms",
        "CPU µs/op",
        "rate",
    ]);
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
                format!("{:.2}x", median(rates()) / reference),
            ];
            table.add_row(row(first.name, cells));
        }
    }
    println!("medians of {} rounds\n{table}", all[0].len());
}
