//! Calls a master's etcd API with its own client certificate, as `etcdctl` does.

use anyhow::{Context, Result};
use bench::{Connection, Kubeconfig, frame};
use hyper::Method;
use prost::Message;

use crate::cluster::Cluster;

const ETCD_PORT: u16 = 2379;
const FRAME_HEADER_BYTES: usize = 5;

/// Calls a unary method, such as `KV/Range`.
pub async fn call<A: Message + Default>(
    cluster: &Cluster,
    master: usize,
    method: &str,
    request: &impl Message,
) -> Result<A> {
    let tls = cluster.members[master].data().join("server/tls/etcd");
    let read = |file| std::fs::read(tls.join(file));
    let connection = Connection::open(&Kubeconfig {
        host: cluster.address(master).to_string(),
        port: ETCD_PORT,
        ca_pem: read("server-ca.crt")?,
        client: Some((read("client.crt")?, read("client.key")?)),
        token: None,
    })
    .await?;
    let path = format!("/etcdserverpb.{method}");
    let response = connection.call(Method::POST, &path, "application/grpc", frame(request)).await?;
    let message = response.get(FRAME_HEADER_BYTES..);
    let message = message.with_context(|| format!("master {master} has rejected {method}"))?;
    Ok(A::decode(message)?)
}
