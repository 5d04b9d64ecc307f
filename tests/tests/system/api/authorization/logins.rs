//! Tests every API route, both without credentials and as users whom an authorization webhook authorizes. Those users log in through OIDC,
//! the token file and the token webhook in turn, so that each authentication method is tested with every resource.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::{TryStreamExt, stream};
use serde_json::{Value, json};
use tests::{IdentityProvider, eventually_async, short_or_long};

use super::CONCURRENCY;
use super::account::{Account, Api};
use super::routes::{NAMESPACES, Resource};
use super::verbs::{Form, forms};

pub fn flags(provider: &IdentityProvider) -> Result<[String; 5]> {
    let mappings = json!({"username": {"claim": "sub", "prefix": ""}, "groups": {"claim": "groups", "prefix": ""}});
    Ok([
        "--anonymous-auth=false".into(),
        provider.authentication_config(json!({"claimMappings": mappings}))?,
        provider.flag("token-auth-file", "")?,
        format!("--authentication-token-webhook-config-file={}", provider.kubeconfig("tokens")?),
        provider.authorization_config("request.user.startsWith('asked:')")?,
    ])
}

/// Checks that each login method gets exactly its user's permissions. `outside` is a client without a client certificate.
pub async fn every_login_has_its_permissions_and_no_more(
    admin: &Api,
    outside: &Api,
    provider: &IdentityProvider,
    resources: &[Resource],
) -> Result<()> {
    let forms: Vec<Form> = resources.iter().flat_map(|resource| forms(resource, NAMESPACES[0], "another")).collect();
    let groups: BTreeSet<_> = forms.iter().map(|form| form.part.permission(form.verb)).chain(["none".into()]).collect();
    let lines: Vec<_> = groups.iter().map(|group| format!("file:{group},filed,1,{group}")).collect();
    provider.flag("token-auth-file", lines.join("\n"))?;
    eventually_async("the token file is reloaded", Duration::from_secs(60), || async {
        outside.ask(&Account::bearer("file:none".into()), "GET", "/version", Value::Null).await?.ok()
    })
    .await?;
    let cluster_info = "/api/v1/namespaces/kube-public/configmaps/cluster-info";
    let closed = ["/", "/version", "/apis", "/metrics", "/readyz/ping", "/openid/v1/jwks", "/xebec/masters"];
    for path in ["/healthz", "/livez", "/readyz", cluster_info].into_iter().chain(closed) {
        for method in ["GET", "DELETE"] {
            let code = outside.ask(&Account::default(), method, path, Value::Null).await?.code;
            ensure!((code == 401) == (method != "GET" || closed.contains(&path)), "anonymous {method} {path}: {code}");
        }
    }
    stream::iter(forms.iter().step_by(short_or_long(5, 1)).enumerate().map(Ok))
        .try_for_each_concurrent(CONCURRENCY, |(turn, form)| check_route(admin, outside, provider, form, turn))
        .await
}

async fn check_route(admin: &Api, outside: &Api, provider: &IdentityProvider, form: &Form, turn: usize) -> Result<()> {
    let Form { method, path, verb, part } = form;
    let needed = part.permission(verb);
    let signed = |claims| provider.token("ES256", claims);
    let in_group = |group: &str| match turn % 3 {
        0 => signed(json!({"groups": group})),
        1 => Ok(format!("file:{group}")),
        _ => Ok(format!("hook:{group}")),
    };
    let mut cases = vec![
        (String::new(), 401),
        (signed(json!({"sub": format!("asked:{needed}")}))?, 200),
        (in_group(&needed)?, 200),
    ];
    if turn.is_multiple_of(11) {
        cases.push((signed(json!({"groups": needed, "exp": 1}))?, 401));
        cases.push((signed(json!({"sub": "asked:nothing", "groups": needed}))?, 403));
    }
    let nobody = Account::bearer(in_group("none")?);
    if !outside.ask(&nobody, method, path, Value::Null).await?.denies(verb, part) {
        let anybody = admin.ask(&Account::with([]), method, path, Value::Null).await?;
        ensure!(!anybody.denies(verb, part), "{method} {path} is open to {nobody:?}");
    }
    for (token, expect) in cases {
        let account = if token.is_empty() { Account::default() } else { Account::bearer(token) };
        let reply = outside.ask(&account, method, path, Value::Null).await?;
        let found = if reply.code == 401 || reply.denies(verb, part) { reply.code } else { 200 };
        ensure!(found == expect, "{method} {path} as {account:?}: expected {expect}, got {reply:?}");
    }
    Ok(())
}
