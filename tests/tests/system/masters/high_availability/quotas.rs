//! Tests that a ResourceQuota of ten objects holds while fifty clients create objects concurrently on all three masters.

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{Api, ListParams, ObjectMeta, PostParams};
use kube::config::Kubeconfig;
use kube::{Client, Error};

use super::Master;

const WRITERS: usize = 50;
const QUOTA: usize = 10;

async fn client(master: &Master) -> Result<Client> {
    let kubeconfig = Kubeconfig::read_from(master.kubeconfig())?;
    let config = kube::Config::from_custom_kubeconfig(kubeconfig, &Default::default()).await?;
    Ok(Client::try_from(config)?)
}

pub fn hold(masters: &[Master; 3]) -> Result<()> {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let kubectl = masters[0].kubectl()?;
    kubectl.run("create namespace limited")?;
    kubectl.run(&format!("create quota q -n limited --hard=secrets={QUOTA}"))?;
    for master in masters {
        // A read waits until it is known there.
        master.kubectl()?.run("get quota q -n limited")?;
    }
    tokio::runtime::Runtime::new()?.block_on(create(masters))?;
    let used = "get quota q -n limited -o=jsonpath={.status.used.secrets}";
    for master in masters {
        let used = master.kubectl()?.run(used)?;
        ensure!(used == QUOTA.to_string(), "{used} on {}", master.name);
    }
    kubectl.run("delete namespace limited --wait=false").map(drop)
}

async fn create(masters: &[Master; 3]) -> Result<()> {
    let mut secrets: Vec<Api<Secret>> = Vec::new();
    for master in masters {
        secrets.push(Api::namespaced(client(master).await?, "limited"));
    }
    let creations = (0..WRITERS).map(|number| {
        let secrets = &secrets[number % masters.len()];
        async move {
            let secret = Secret {
                metadata: ObjectMeta { name: Some(format!("s{number}")), ..Default::default() },
                ..Default::default()
            };
            secrets.create(&PostParams::default(), &secret).await
        }
    });
    let started = std::time::Instant::now();
    let mut made = 0;
    for response in join_all(creations).await {
        match response {
            Ok(_) => made += 1,
            Err(Error::Api(status)) if status.message.contains("exceeded quota: q") => {}
            Err(error) => return Err(error).context("neither made nor over the quota"),
        }
    }
    eprintln!("{WRITERS} creations were answered after {:?}", started.elapsed());
    let found = secrets[0].list(&ListParams::default()).await?.items.len();
    ensure!(made == QUOTA && found == QUOTA, "{made} made, {found} found");
    Ok(())
}
