//! Tests that a cluster can switch to a service account issuer and key that a cloud can verify, and that earlier tokens stay valid.

use anyhow::{Context, Result};
use aws_lc_rs::signature::{RSA_PKCS1_2048_8192_SHA256, RsaPublicKeyComponents};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};
use tests::Cluster;

use super::{equal, rejected, whoami};

const ISSUER: &str = "https://cluster.example.org";

fn request(cluster: &Cluster, spec: Value) -> Result<String> {
    let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec});
    let create = "create --raw /api/v1/namespaces/default/serviceaccounts/app/token -f -";
    let response: Value = serde_json::from_str(&cluster.kubectl()?.run_with(create, &request.to_string())?)?;
    Ok(response["status"]["token"].as_str().context("no token")?.into())
}

/// Restarts the server with these flags, for this start only.
fn restart(cluster: &mut Cluster, flags: &[String]) -> Result<()> {
    cluster.stop()?;
    cluster.arguments.extend_from_slice(flags);
    cluster.spawn()?;
    cluster.arguments.retain(|flag| !flags.contains(flag));
    cluster.wait_ready()
}

/// Verifies a service account token with only the OpenID discovery document and the public keys that the API server publishes. Returns the
/// token's claims.
fn verified(cluster: &Cluster, token: &str) -> Result<Value> {
    let get = |path| anyhow::Ok(serde_json::from_str::<Value>(&cluster.kubectl()?.run(&format!("get --raw {path}"))?)?);
    let (discovery, keys) = (get("/.well-known/openid-configuration")?, get("/openid/v1/jwks")?);
    equal(&json!([discovery["issuer"], discovery["jwks_uri"]]), json!([ISSUER, format!("{ISSUER}/keys")]))?;
    let number = |name: &str| URL_SAFE_NO_PAD.decode(keys["keys"][0][name].as_str().unwrap_or_default());
    let (signed, signature) = token.rsplit_once('.').context("no JWT")?;
    let key = RsaPublicKeyComponents { n: number("n")?, e: number("e")? };
    key.verify(&RSA_PKCS1_2048_8192_SHA256, signed.as_bytes(), &URL_SAFE_NO_PAD.decode(signature)?)?;
    Ok(serde_json::from_slice(&URL_SAFE_NO_PAD.decode(signed.split_once('.').context("no JWT")?.1)?)?)
}

#[test]
fn old_service_account_tokens_stay_valid_after_the_issuer_and_key_change() -> Result<()> {
    let mut cluster = Cluster::control_plane()?;
    cluster.kubectl()?.run("create serviceaccount app")?;
    let first = request(&cluster, json!({}))?;
    let (key, file) = (rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256)?, cluster.data_dir().join("key.pem"));
    std::fs::write(&file, key.serialize_pem())?;
    let flags = [
        format!("--service-account-issuer={ISSUER}"),
        format!("--service-account-jwks-uri={ISSUER}/keys"),
        format!("--service-account-signing-key-file={}", file.display()),
        "--service-account-max-token-expiration=2h".into(),
    ];
    restart(&mut cluster, &flags)?;
    whoami(&cluster, &first)?;
    let second = request(&cluster, json!({}))?;
    let for_cloud = request(&cluster, json!({"audiences": ["cloud"], "expirationSeconds": 86400}))?;
    let claims = verified(&cluster, &for_cloud)?;
    let lifetime = claims["exp"].as_i64().zip(claims["iat"].as_i64()).map(|(end, start)| end - start);
    equal(&json!([claims["iss"], lifetime]), json!([ISSUER, 7200]))?;
    rejected(&cluster, &for_cloud, "invalid for the target audiences")?;

    std::fs::write(&file, key.public_key_pem())?;
    let flags = [
        "--service-account-issuer=https://next.example.org".into(),
        format!("--service-account-issuer={ISSUER}"),
        format!("--service-account-key-file={}", file.display()),
    ];
    restart(&mut cluster, &flags)?;
    [first, second, request(&cluster, json!({}))?].iter().try_for_each(|token| whoami(&cluster, token).map(drop))
}
