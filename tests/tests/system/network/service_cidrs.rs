//! Tests that nodes serve an additional ServiceCIDR in the same way as the first one. Needs root.

use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{Curl, Machine, Network, WEB, contains, eventually, ready_nodes, run};

/// The timeout for each condition that these tests wait for. It is long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);
const FURTHER: &str = "
apiVersion: networking.k8s.io/v1
kind: ServiceCIDR
metadata: {name: further}
spec: {cidrs: [10.44.0.0/24]}
---
apiVersion: v1
kind: Service
metadata: {name: further}
spec: {clusterIP: 10.44.0.80, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
";

#[test]
fn additional_service_cidr_is_served_and_masqueraded_until_it_is_deleted() -> Result<()> {
    let network = Network::new()?;
    let mut master = Machine::start(network.host(10)?, "server", "master", &[])?;
    let kubectl = master.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    let sh = |script: &str| run(master.host.command("sh").args(["-ec", script]), "")?.ok();
    kubectl.run_with("apply -f -", WEB)?;
    eventually("the range is served", TIMEOUT, || {
        kubectl.run_with("apply -f -", FURTHER)?;
        contains(&sh("nft list chain ip xebec-pods services")?, "daddr 10.44.0.0/24")?;
        contains(&sh("nft list chain ip xebec services")?, "daddr 10.44.0.0/24 jump mark-masquerade")?;
        contains(&Curl::on(&master.host, "http://10.44.0.80").timeout_seconds(2).body()?, "on master")
    })?;
    kubectl.run("delete service/further servicecidr/further --wait=false")?;
    eventually("the range is gone", TIMEOUT, || {
        let left = sh("ip route; nft list table ip xebec; nft list table ip xebec-pods")?;
        ensure!(!left.contains("10.44.0."), "{left}");
        Ok(())
    })
}
