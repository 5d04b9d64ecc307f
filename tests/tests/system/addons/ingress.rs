//! `--ingress-controller traefik`, with conda-forge's Traefik under the image's name. Needs root.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result};
use tests::{Cluster, WEB, cache, contains, eventually, run};

use super::{BOATS, MASTS, WAIT_TIMEOUT, folder, prints};

const INGRESS: &str = "
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
  - host: web.example
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
";

#[test]
fn a_folder_with_an_ingress_gives_a_page() -> Result<()> {
    let image = cache().context("no cache")?.join("traefik/image.tar");
    if !image.exists() {
        skip::because("Traefik is not installed");
        return Ok(());
    }
    let mut cluster = Cluster::with_node()?;
    cluster.stop()?;
    std::os::unix::fs::symlink(image, cluster.data_dir().join("agent/images/traefik.tar"))?;
    let (kubectl, folder) = (cluster.kubectl()?, folder(cluster.data_dir())?);
    for (file, text) in [
        ("boats.yaml", BOATS),
        ("ingress.yaml", INGRESS),
        ("web.yaml", WEB),
    ] {
        fs::write(folder.join(file), text)?;
    }
    cluster
        .arguments
        .push("--ingress-controller=traefik".into());
    cluster.spawn()?;
    prints(&kubectl, MASTS, "3")?;
    let address = kubectl.run("get node node-1 -o jsonpath={.status.addresses[0].address}")?;
    let published = prints(
        &kubectl,
        "get ingress web -o jsonpath={.status.loadBalancer.ingress[0].ip}",
        &address,
    );
    published.with_context(|| {
        kubectl
            .run("logs -n traefik deployment/traefik")
            .unwrap_or_else(|error| format!("{error:#}"))
    })?;
    for scheme in ["http", "https"] {
        eventually("the page", WAIT_TIMEOUT, || {
            let mut curl = Command::new("curl");
            curl.args(["-sSk", "-m5", "--noproxy", "*", "-H", "Host: web.example"]);
            contains(
                &run(curl.arg(format!("{scheme}://{address}/")), "")?.ok()?,
                "on node-1",
            )
        })?;
    }
    Ok(())
}
