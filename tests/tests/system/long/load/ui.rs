//! Tests that the web page shows 500 nodes and 10,000 pods without freezing.

use anyhow::Result;
use tests::Cluster;

#[test]
fn web_page_of_a_large_cluster_does_not_freeze() -> Result<()> {
    let cluster = Cluster::control_plane_and(&["--controllers=serviceaccount-controller"])?;
    crate::ui::in_browser("large.py", &cluster)
}
