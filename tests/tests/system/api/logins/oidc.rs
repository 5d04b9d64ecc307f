//! Tests OIDC authentication, configured by flags and by an AuthenticationConfiguration.

use anyhow::Result;
use serde_json::json;
use tests::{Cluster, IdentityProvider, contains, eventually};

use super::{WAIT_TIMEOUT, equal, rejected, shows, start, token_review, whoami, with_token};

#[test]
fn kubectl_logs_in_with_the_tokens_of_an_oidc_issuer() -> Result<()> {
    let issuer = IdentityProvider::start()?;
    issuer.set_down(true);
    let cluster = Cluster::control_plane_and(&[
        &format!("--oidc-issuer-url={}", issuer.url),
        &format!("--oidc-ca-file={}", issuer.certificates.path("ca.crt")),
        "--oidc-client-id=xebec",
        "--oidc-groups-claim=groups",
        "--oidc-groups-prefix=oidc:",
        "--oidc-required-claim=sub=jane",
    ])?;
    let token = issuer.token("RS256", json!({"groups": ["staff"], "aud": ["other", "xebec"]}))?;
    rejected(&cluster, &token, "keys have not been fetched")?;
    shows(&cluster, "[!]oidc")?;
    issuer.set_down(false);
    let jane = json!({"username": format!("{}#jane", issuer.url), "groups": ["oidc:staff", "system:authenticated"]});
    equal(&whoami(&cluster, &token)?, jane)?;
    shows(&cluster, "[+]oidc")?;

    let list = || with_token(&cluster, &token, "get namespaces", "");
    contains(&format!("{:?}", list()), "Forbidden")?;
    cluster.kubectl()?.run("create clusterrolebinding staff --clusterrole=view --group=oidc:staff")?;
    eventually("the group may read", WAIT_TIMEOUT, || contains(&list()?, "kube-system"))?;
    wrong_tokens(&cluster, &issuer)?;
    contains(
        &token_review(&cluster, json!({"token": token, "audiences": ["vault"]}))?,
        "invalid for the target audiences",
    )?;

    let elsewhere = json!({"_claim_names": {"groups": "a"}, "_claim_sources": {"a": {"endpoint": format!("{}/groups", issuer.url)}}});
    equal(&whoami(&cluster, &issuer.token("RS256", elsewhere)?)?["groups"][0], json!("oidc:distributed"))?;

    issuer.rotate_rsa_key()?;
    let rotated = issuer.token("RS256", json!({}))?;
    whoami(&cluster, &rotated)?;
    issuer.set_down(true);
    rejected(&cluster, &token, "signature")?;
    whoami(&cluster, &rotated).map(drop)
}

fn wrong_tokens(cluster: &Cluster, issuer: &IdentityProvider) -> Result<()> {
    for (algorithm, claims, reason) in [
        ("RS256", json!({"iss": format!("{}/", issuer.url)}), "invalid bearer token]"),
        ("RS256", json!({"aud": "other"}), "expected audience"),
        ("RS256", json!({"aud": null}), "expected audience"),
        ("ES256", json!({}), "unsupported algorithm"),
        ("HS256", json!({}), "unsupported algorithm"),
        ("none", json!({}), "unsupported algorithm"),
        ("RS256", json!({"exp": 1_000_000_000}), "expired"),
        ("RS256", json!({"exp": "1000000000"}), "expired"),
        ("RS256", json!({"exp": null}), "exp is missing"),
        ("RS256", json!({"nbf": 1e11}), "not before"),
        ("RS256", json!({"sub": "joe"}), "required claim sub"),
        ("RS256", json!({"groups": [1]}), "wrong type"),
    ] {
        rejected(cluster, &issuer.token(algorithm, claims)?, reason)?;
    }
    let of_another_key = IdentityProvider::start()?.token("RS256", json!({"iss": issuer.url}))?;
    rejected(cluster, &of_another_key, "failed to verify signature")
}

#[test]
fn authentication_configuration_maps_claims_by_cel_and_is_reloaded() -> Result<()> {
    let issuer = IdentityProvider::start()?;
    let cluster = start(&[issuer.authentication_config(json!({
        "claimValidationRules": [{"expression": "claims.exp - claims.?iat.orValue(claims.exp) <= 86400", "message": "lives too long"}],
        "claimMappings": {
            "username": {"expression": "claims.sub + ':external'"}, "groups": {"expression": "claims.roles.split(',')"},
            "uid": {"claim": "sub"}, "extra": [{"key": "example.org/team", "valueExpression": "claims.?team.orValue('')"}],
        },
        "userValidationRules": [{"expression": "user.groups.all(g, !g.startsWith('system:'))", "message": "reserved prefix"}],
    }))?])?;
    let token = issuer.token("PS512", json!({"roles": "a,b", "team": "blue", "email": "jane@example.org"}))?;
    let jane = json!({"username": "jane:external", "uid": "jane", "groups": ["a", "b", "system:authenticated"], "extra": {"example.org/team": ["blue"]}});
    equal(&whoami(&cluster, &token)?, jane.clone())?;
    for (claims, reason) in [
        (json!({"roles": "a", "iat": 1}), "lives too long"),
        (json!({"roles": "system:masters"}), "reserved prefix"),
        (json!({}), "no such key: roles"),
    ] {
        rejected(&cluster, &issuer.token("ES256", claims)?, reason)?;
    }

    issuer.authentication_config(json!({"claimMappings": {"username": {"claim": "email"}}}))?;
    shows(&cluster, "jwt[0].claimMappings.username.prefix: required")?;
    equal(&whoami(&cluster, &token)?, jane)?;
    // A reload does not need the issuer.
    issuer.set_down(true);
    issuer.authentication_config(json!({"claimMappings": {"username": {"claim": "email", "prefix": ""}}}))?;
    shows(&cluster, "[+]authentication-config")?;
    equal(&whoami(&cluster, &token)?["username"], json!("jane@example.org"))?;
    rejected(
        &cluster,
        &issuer.token("ES256", json!({"email": "a@example.org", "email_verified": false}))?,
        "email not verified",
    )
}
