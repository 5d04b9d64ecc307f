//! Signs the witness's certificate requests. Every master runs this signer, and the witness accepts the certificate from any of them.

use std::time::SystemTime;

use anyhow::{Context, Result};
use health::Health;
use pki::Pki;
use raft_store::{KeyRange, Member, PutRequest, Store, WatchRequest};
use tokio_util::sync::CancellationToken;

use super::{CERTIFICATES, REPORTS, Report, key, report};
use crate::socket_address;

/// Answers the witness's certificate requests until the future is dropped.
pub async fn keep_signing(store: Store, pki: Pki, health: Health) {
    let check = health.check("witness-signer", api_server::TASK_FIX);
    check.supervise(CancellationToken::new(), || watch(&store, &pki)).await;
}

async fn watch(store: &Store, pki: &Pki) -> Result<()> {
    loop {
        let mut reports = store.watch(WatchRequest { range: KeyRange::prefix(REPORTS), ..WatchRequest::default() })?;
        loop {
            let members = store.status().members;
            if let Some(witness) = members.iter().find(|member| store.is_witness(member.id))
                && let Err(error) = sign(store, pki, witness).await
            {
                tracing::warn!(%error, "failed to renew the witness's certificate; it will ask again");
            }
            if reports.next().await.is_err() {
                break;
            }
        }
        // Compacted away, or the store is stopping.
        tokio::time::sleep(super::heartbeat::RETRY).await;
    }
}

async fn sign(store: &Store, pki: &Pki, witness: &Member) -> Result<()> {
    let Some((Report { request: Some(request), .. }, lease)) = report(store, witness.id) else {
        return Ok(());
    };
    let address = witness.peer_urls.iter().find_map(|url| socket_address(url));
    let address = address.context("its peer URL has no IP address")?;
    let put = PutRequest {
        key: key(CERTIFICATES, witness.id),
        value: pki.sign_witness(&request, address.ip(), SystemTime::now())?.into(),
        lease,
        ..PutRequest::default()
    };
    store.with_reserve().put(put).await?;
    Ok(())
}
