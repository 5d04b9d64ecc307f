//! Table columns of node and pod metrics, as metrics-server shows them.

use serde_json::Value;

use super::cells;
use super::{ColumnSet, NAME};
use crate::Quantity;
use crate::meta::ObjectExt;
use crate::table::Column;

const RESOURCES: [&str; 2] = ["cpu", "memory"];

const COLUMNS: &[Column] = &[
    NAME,
    Column::text(RESOURCES[0], "Processors used.").formatted("quantity"),
    Column::text(RESOURCES[1], "Working set of memory.").formatted("quantity"),
    Column::text("Window", "How long processor time was counted.").formatted("duration"),
];

pub(super) static NODE_METRICS: ColumnSet =
    ColumnSet::new(COLUMNS, |object, _| row(object, |resource| object.text(&["usage", resource]).to_owned()));

pub(super) static POD_METRICS: ColumnSet = ColumnSet::new(COLUMNS, |object, _| {
    row(object, |resource| {
        let containers = object.list(&["containers"]).iter();
        let used = containers.map(|c| Quantity::parse(c.text(&["usage", resource])));
        let sum = used.flatten().fold(Quantity::ZERO, |a, b| a + b);
        sum.to_string()
    })
});

fn row(object: &Value, usage: impl Fn(&str) -> String) -> Vec<Value> {
    let [cpu, memory] = RESOURCES.map(usage);
    vec![cells::name(object), cpu.into(), memory.into(), object.text(&["window"]).into()]
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use serde_json::json;

    use super::super::check::check;
    use super::*;

    #[test]
    fn pod_metrics_row_sums_the_usage_of_its_containers() {
        let container = |cpu: &str, memory: &str| json!({"name": "c", "usage": {"cpu": cpu, "memory": memory}});
        let pod = json!({"metadata": {}, "window": "15.2s",
            "containers": [container("1500000n", "1024Ki"), container("2m", "3Mi")]});
        check(&POD_METRICS, pod, expect!["x | 3500u | 4Mi | 15.2s"]);
        let node = json!({"metadata": {}, "window": "10s", "usage": {"cpu": "250m", "memory": "1Gi"}});
        check(&NODE_METRICS, node, expect!["x | 250m | 1Gi | 10s"]);
    }
}
