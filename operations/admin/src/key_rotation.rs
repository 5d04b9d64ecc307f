//! Replaces the data key, the root key and the server token. The last two are driven through the API of every master (docs/adr/0162).

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use futures::future::{join_all, try_join_all};
use http::{Method, Request};
use kube::Client;
use masters::join_token::{BootstrapToken, JoinToken};
use masters::keys::rotation::{Begin, Begun, PATH, Readiness};
use masters::pre_shared::{PreSharedToken, Scope};
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::cluster::ClusterAccess;
use crate::member;

/// The API path of the keys that encrypt Secrets.
pub const DATA_KEYS: &str = "/xebec/secrets-encryption";
/// How long a master may take for one step, other than the encryption of all Secrets.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);
const UNCHANGED: &str = "nothing was changed";

/// A master at one of its own addresses, and not behind a load balancer.
#[derive(Clone)]
struct Master {
    name: String,
    client: Client,
}

impl Master {
    async fn call<T: DeserializeOwned>(&self, method: Method, below: &str, body: impl Into<Vec<u8>>) -> Result<T> {
        let request = Request::builder().method(method).uri(format!("{PATH}{below}")).body(body.into())?;
        let name = &self.name;
        match tokio::time::timeout(STEP_TIMEOUT, self.client.request(request)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(kube::Error::Api(status))) if status.code == 404 => {
                bail!("{name} runs a version before Xebec 0.7: upgrade it first")
            }
            Ok(Err(kube::Error::Api(status))) => bail!("{name}: {}", status.message),
            Ok(Err(error)) => Err(anyhow!(error).context(format!("{name} does not respond"))),
            Err(_) => bail!("{name} does not respond"),
        }
    }
}

/// Returns whether an operator has put a new root key first in the file of the master that `client` is connected to.
pub async fn has_own_root_key(client: &Client) -> bool {
    let master = Master { name: String::new(), client: client.clone() };
    // The data key can be rotated without the permission to ask this.
    master.call(Method::GET, "", "").await.is_ok_and(|found: Readiness| found.has_own_root_key)
}

pub async fn rotate_data_key(client: &Client) -> Result<()> {
    client.request_text(Request::post(DATA_KEYS).body(Vec::new())?).await.context("the key was not rotated").map(drop)
}

pub async fn rotate_root_key(cluster: &ClusterAccess, client: &Client) -> Result<()> {
    rotate(cluster, client, None, "xebec secrets-encrypt rotate-root-key").await?;
    eprintln!("Every master has the new root key.");
    Ok(())
}

/// Prints the new server token, and the pre-shared tokens to standard error, as soon as they are in effect.
pub async fn rotate_server_token(cluster: &ClusterAccess, client: &Client) -> Result<()> {
    let token = JoinToken { ca_hash: cluster.ca_hash().await?, bootstrap: BootstrapToken::random() };
    rotate(cluster, client, Some(token), "xebec token rotate-server").await?;
    eprintln!("Every master has the new server token and root key. Store a copy of the token away from the masters.");
    Ok(())
}

async fn rotate(cluster: &ClusterAccess, client: &Client, token: Option<JoinToken>, command: &str) -> Result<()> {
    let id = format!("/{}", BootstrapToken::random().secret);
    let Prepared { masters, first, begin } = prepare(cluster, client, &id, token.as_ref()).await.context(UNCHANGED)?;
    let carry_out = async {
        let begun: Begun = first.call(Method::POST, &format!("{id}/begin"), serde_json::to_vec(&begin)?).await?;
        token.iter().for_each(|token| print_tokens(token, &begun.pre_shared_tokens));
        // The first may only complete a rotation whose key is stored under the former root key.
        rotate_data_key(&first.client).await?;
        rotate_data_key(&first.client).await?;
        first.call::<IgnoredAny>(Method::POST, &format!("{id}/finish"), begun.root_key).await?;
        forget(&masters, &id).await
    };
    carry_out.await.with_context(|| format!("the rotation is incomplete; the cluster works, but run `{command}` again"))
}

fn print_tokens(token: &JoinToken, replaced: &[Scope]) {
    println!("{token}");
    for &scope in replaced {
        let flag = if scope == Scope::Server { "--token" } else { "--agent-token" };
        let new = PreSharedToken::after_rotation(token, scope);
        eprintln!(
            "The pre-shared token of {flag} is now {} (machines that have joined are not affected).",
            new.as_str()
        );
    }
}

struct Prepared {
    masters: Vec<Master>,
    /// The master whose keys the rotation starts from.
    first: Master,
    begin: Begin,
}

/// Tells every master of the rotation, once all have responded.
async fn prepare(cluster: &ClusterAccess, client: &Client, id: &str, token: Option<&JoinToken>) -> Result<Prepared> {
    let mut masters = Vec::new();
    for member in member::list(client).await?.members.into_iter().filter(|member| !member.witness) {
        let name =
            if member.name.is_empty() { format!("the joining master {}", member.id) } else { member.name.clone() };
        let url = member
            .api_url
            .as_deref()
            .with_context(|| format!("{name} does not respond: start it, or remove it with `xebec member remove`"))?;
        let client = member.client(cluster, url).await.with_context(|| format!("{name} does not respond"))?;
        masters.push(Master { name, client });
    }
    let found: Vec<Readiness> = try_join_all(masters.iter().map(|master| master.call(Method::GET, "", ""))).await?;
    let revision = found.iter().map(|master| master.revision).min().context("the cluster has no master")?;
    let mut first = Master { name: "the master".to_owned(), client: client.clone() };
    // A master that cannot decrypt the stored keys may have missed a rotation, which its keys would undo.
    if !first.call::<Readiness>(Method::GET, "", "").await?.has_stored_keys
        && let Some((other, _)) = masters.iter().zip(&found).find(|(_, found)| found.has_stored_keys)
    {
        first = other.clone();
    }
    let token = token.map(ToString::to_string).unwrap_or_default();
    let told = join_all(masters.iter().map(|master| master.call::<IgnoredAny>(Method::PUT, id, token.clone()))).await;
    if let Some(error) = told.into_iter().find_map(Result::err) {
        // The next rotation clears what stays.
        let _ = forget(&masters, id).await;
        return Err(error);
    }
    let begin = Begin { masters: found.into_iter().map(|master| master.member).collect(), revision };
    Ok(Prepared { masters, first, begin })
}

async fn forget(masters: &[Master], id: &str) -> Result<()> {
    let told = join_all(masters.iter().map(|master| master.call::<IgnoredAny>(Method::DELETE, id, ""))).await;
    told.into_iter().try_for_each(|outcome| outcome.map(drop))
}
