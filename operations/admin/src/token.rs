//! `xebec token`: bootstrap tokens, kept as Secrets in `kube-system` in the form that kubeadm gives them, and pre-shared tokens.
//!
//! Upstream: `cmd/kubeadm/app/cmd/token.go`.

use std::net::SocketAddr;

use anyhow::{Context, Result, bail};
use comfy_table::Table;
use comfy_table::presets::NOTHING;
use http::Request;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::api::{DeleteParams, ListParams, PostParams};
use kube::{Api, ResourceExt};
use masters::join_token::{BootstrapToken, JoinToken, NAME_PREFIX, NAMESPACE, Role, SECRET_TYPE, is_id};
use masters::pre_shared::{self, PreSharedToken};
use masters::settings;

use crate::cluster::ClusterAccess;

/// Prints the command with which a new machine joins the cluster, if the masters share a virtual IP address. It prints to standard error,
/// because scripts read the token from standard output.
pub async fn print_hint(cluster: &ClusterAccess, role: Role) -> Result<()> {
    let vip = settings::saved_api_vip(&cluster.data_dir());
    // A kubeconfig may lead to another cluster than this machine's.
    let is_own = cluster.is_local();
    if let Some(vip) = vip.filter(|_| is_own) {
        let api = SocketAddr::new(vip, cluster.port().await?);
        let command = match role {
            Role::Agent => "agent --server",
            Role::Server => "server --join",
            Role::Witness => "witness --join",
        };
        eprintln!("On the new machine, run: xebec install {command} https://{api} --token TOKEN");
    }
    Ok(())
}

/// Creates a join token through the master that `client` is connected to.
pub async fn create(
    cluster: &ClusterAccess,
    client: kube::Client,
    role: Role,
    ttl: &str,
    description: &str,
) -> Result<JoinToken> {
    let ca_hash = cluster.ca_hash().await?;
    let expires = expiration(ttl, Timestamp::now())?;
    let bootstrap = BootstrapToken::random();
    let secret = bootstrap.to_secret(role, expires, description);
    let api: Api<Secret> = Api::namespaced(client, NAMESPACE);
    api.create(&PostParams::default(), &secret).await?;
    Ok(JoinToken { ca_hash, bootstrap })
}

/// Returns the expiry time of a token that is created at `now` with this `ttl`, or `None` for a `ttl` of 0, which never expires.
fn expiration(ttl: &str, now: Timestamp) -> Result<Option<Timestamp>> {
    if ttl == "0" {
        return Ok(None);
    }
    let wrong = || format!("--ttl: {ttl:?} is not a duration such as 30m or 24h");
    let ttl: SignedDuration = ttl.parse().with_context(wrong)?;
    if ttl <= SignedDuration::ZERO {
        bail!(wrong());
    }
    let end = now.checked_add(ttl).with_context(wrong)?;
    Ok(Some(Timestamp::from_second(end.as_second())?))
}

pub async fn rotate(client: &kube::Client, new_token: Option<String>, agent: bool) -> Result<()> {
    let path = format!("{}/{}", pre_shared::PATH, if agent { "agent" } else { "server" });
    let (request, done) = match new_token {
        None => (Request::delete(path).body(Vec::new())?, "disabled"),
        Some(text) => {
            if let Some(weakness) = text.parse::<PreSharedToken>().context("--new-token")?.weakness() {
                eprintln!("warning: {weakness}");
            }
            (Request::put(path).body(text.into_bytes())?, "changed")
        }
    };
    client.request_text(request).await?;
    println!("The pre-shared token is {done}. Machines that have joined are not affected.");
    if !agent {
        println!("Older snapshots still open with the old token.");
    }
    Ok(())
}

pub async fn list(client: kube::Client) -> Result<()> {
    let api: Api<Secret> = Api::namespaced(client, NAMESPACE);
    let of_type = ListParams::default().fields(&format!("type={SECRET_TYPE}"));
    let mut table = Table::new();
    table.load_preset(NOTHING).set_header(["TOKEN", "TTL", "EXPIRES", "USAGES", "DESCRIPTION", "EXTRA GROUPS"]);
    let now = Timestamp::now();
    for secret in api.list(&of_type).await?.items {
        let data = secret.data.unwrap_or_default();
        let text = |key: &str| data.get(key).map(|value| String::from_utf8_lossy(&value.0).into_owned());
        let uses = [("usage-bootstrap-authentication", "authentication"), ("usage-bootstrap-signing", "signing")];
        let usages: Vec<&str> =
            uses.iter().filter(|(key, _)| text(key).as_deref() == Some("true")).map(|(_, usage)| *usage).collect();
        let or_none = |value: Option<String>| value.unwrap_or_else(|| "<none>".to_owned());
        let expires = text("expiration");
        table.add_row([
            // The id says which one it is; the secret is nobody's business.
            or_none(text("token-id")),
            time_left(expires.as_deref(), now),
            expires.unwrap_or_else(|| "<never>".to_owned()),
            usages.join(","),
            or_none(text("description")),
            or_none(text("auth-extra-groups")),
        ]);
    }
    println!("{table}");
    Ok(())
}

/// Formats a token's remaining lifetime in its largest unit.
fn time_left(expires: Option<&str>, now: Timestamp) -> String {
    let Some(expires) = expires else {
        return "<forever>".to_owned();
    };
    let Ok(expires) = expires.parse::<Timestamp>() else {
        return "<invalid>".to_owned();
    };
    if expires <= now {
        return "<expired>".to_owned();
    }
    match expires.duration_since(now).as_secs() {
        seconds @ ..60 => format!("{seconds}s"),
        seconds @ ..3600 => format!("{}m", seconds / 60),
        seconds => format!("{}h", seconds / 3600),
    }
}

pub async fn delete(client: kube::Client, token: &str) -> Result<()> {
    let api: Api<Secret> = Api::namespaced(client, NAMESPACE);
    let id = match token.parse::<JoinToken>() {
        Ok(token) => token.bootstrap.id,
        Err(_) => token.split('.').next().unwrap_or_default().to_owned(),
    };
    if !is_id(&id) {
        bail!("{token:?} is neither a token nor a token's id of six letters or digits");
    }
    let name = format!("{NAME_PREFIX}{id}");
    match api.get_opt(&name).await? {
        None => bail!("there is no token {id:?}"),
        Some(found) => {
            api.delete(&found.name_any(), &DeleteParams::default()).await?;
            println!("token {id:?} deleted");
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_expiration_is_now_plus_the_ttl_and_an_invalid_ttl_is_rejected() {
        let now = Timestamp::from_second(1_000).unwrap();
        let at = |ttl| expiration(ttl, now).map(|end| end.map(|end| end.as_second()));
        assert_eq!(at("24h").unwrap(), Some(1_000 + 86_400));
        assert_eq!(at("1h30m").unwrap(), Some(1_000 + 5_400));
        assert_eq!(at("0").unwrap(), None);
        for wrong in ["", "-1h", "tomorrow", "0s"] {
            assert!(at(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn remaining_token_lifetime_is_shown_in_one_unit() {
        let now = Timestamp::from_second(0).unwrap();
        assert_eq!(time_left(None, now), "<forever>");
        assert_eq!(time_left(Some("1970-01-01T23:00:00Z"), now), "23h");
        assert_eq!(time_left(Some("1970-01-01T00:05:01Z"), now), "5m");
        assert_eq!(time_left(Some("1970-01-01T00:00:00.5Z"), now), "0s");
        assert_eq!(time_left(Some("1969-01-01T00:00:00Z"), now), "<expired>");
    }
}
