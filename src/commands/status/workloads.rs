//! The workloads that do not run, and why. They are not the cluster's problems, and leave the exit status alone.

use comfy_table::{Table, presets::NOTHING};
use kube::Client;
use ui::Sources;

use super::TIMEOUT;

const MAX_SHOWN: usize = 10;

pub async fn show(client: &Client) {
    let failing = async {
        Sources::new(client.clone(), None)
            .await
            .failing_workloads(MAX_SHOWN)
            .await
    };
    let Ok(failing) = tokio::time::timeout(TIMEOUT, failing).await else {
        return println!("\nWorkloads: not listed in time; see `xebec ui`");
    };
    let mut table = Table::new();
    table
        .load_preset(NOTHING)
        .set_header(["WORKLOAD", "READY", "WHY"]);
    for row in failing.iter().take(MAX_SHOWN) {
        let name = format!("{} {}/{}", row.kind, row.namespace, row.name);
        table.add_row([
            &name,
            row.text("ready"),
            &row.why.replace(char::is_control, " "),
        ]);
    }
    if !failing.is_empty() {
        println!("\n{}", table.trim_fmt());
    }
    if failing.len() > MAX_SHOWN {
        println!(" and {} more; see `xebec ui`", failing.len() - MAX_SHOWN);
    }
}
