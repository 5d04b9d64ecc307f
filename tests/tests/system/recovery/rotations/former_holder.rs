//! Decrypts whatever a former server token opens in every revision of a master's store, which is what its backups contain. It shares no
//! code with the product.

use std::collections::BTreeSet;
use std::num::NonZeroU32;

use anyhow::{Context, Result};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::pbkdf2;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use tests::{Machine, etcd_3_5, run};

const RING: &str = "/xebec/encryption-keys";

/// What somebody can learn from the store.
#[derive(Clone, Default)]
pub struct Knowledge {
    /// The secrets of server tokens, and pre-shared tokens.
    pub tokens: BTreeSet<String>,
    /// Root keys and data keys, in base64.
    pub keys: BTreeSet<String>,
}

pub fn secret_of(token: &str) -> String {
    token.trim().rsplit('.').next().unwrap_or_default().to_owned()
}

impl Knowledge {
    /// Learns everything that follows from `token`.
    pub fn from_token(master: &Machine, token: &str) -> Result<Self> {
        Self { tokens: [secret_of(token)].into(), ..Self::default() }.with_store_of(master)
    }

    /// Learns everything that follows from what is known already.
    pub fn with_store_of(&self, master: &Machine) -> Result<Self> {
        let mut known = self.clone();
        let (bundles, pre_shared) =
            (revisions(master, "/xebec/masters-bundle")?, revisions(master, "/xebec/pre-shared-tokens")?);
        let mut untried = Vec::from_iter(known.tokens.clone());
        while let Some(token) = untried.pop() {
            let mut found = Vec::new();
            for json in bundles.iter().filter_map(|bundle| open_with_token(&token, bundle)) {
                let files: Value = serde_json::from_str(&json)?;
                let file = |name: &str| anyhow::Ok(String::from_utf8(from_hex(&files[name]).context("no file")?)?);
                found.push(secret_of(&file("token")?));
                known.keys.extend(
                    file("encryption.key")?.lines().filter_map(|line| Some(line.split_once(':')?.1.to_owned())),
                );
            }
            for json in &pre_shared {
                let record: Value = serde_json::from_slice(json)?;
                let sealed = [&record["tokens"]["server"], &record["tokens"]["agent"], &record["serverToken"]];
                found.extend(
                    sealed
                        .into_iter()
                        .filter_map(|text| open_with_token(&token, &from_hex(text)?))
                        .map(|text| secret_of(&text)),
                );
            }
            untried.extend(found.into_iter().filter(|token| known.tokens.insert(token.clone())));
        }
        for ring in known.read(master, RING)? {
            let ring: Value = serde_json::from_str(&ring)?;
            let keys = ring["keys"].as_array().context("no keys")?;
            known.keys.extend(keys.iter().filter_map(|key| Some(key["secret"].as_str()?.to_owned())));
        }
        Ok(known)
    }

    /// Returns the revisions of the encrypted store key `key` that a known key opens.
    pub fn read(&self, master: &Machine, key: &str) -> Result<Vec<String>> {
        let open = |value: &Vec<u8>| {
            let sealed = value.splitn(6, |byte| *byte == b':').nth(5)?;
            self.keys.iter().find_map(|secret| open(&STANDARD.decode(secret).ok()?, key.as_bytes(), sealed))
        };
        Ok(revisions(master, key)?.iter().filter_map(open).collect())
    }
}

/// Returns every value of `key` that the store's history has.
fn revisions(master: &Machine, key: &str) -> Result<Vec<Vec<u8>>> {
    let (mut values, mut revision) = (Vec::new(), 0);
    loop {
        let mut etcdctl = master.host.command(etcd_3_5("etcdctl")?);
        etcdctl
            .current_dir(master.data_dir().join("server/tls/etcd"))
            .arg(format!("--endpoints=https://{}:2379", master.host.address));
        etcdctl.args(["--cacert=server-ca.crt", "--cert=client.crt", "--key=client.key", "get", key, "-w=json"]);
        let found: Value = match run(etcdctl.arg(format!("--rev={revision}")), "")?.ok() {
            Err(error) if format!("{error:#}").contains("has been compacted") => return Ok(values),
            printed => serde_json::from_str(&printed?)?,
        };
        let found = &found["kvs"][0];
        values.push(STANDARD.decode(found["value"].as_str().with_context(|| format!("{key} does not exist"))?)?);
        if found["version"] == 1 {
            return Ok(values);
        }
        revision = found["mod_revision"].as_i64().context("no revision")? - 1;
    }
}

fn from_hex(text: &Value) -> Option<Vec<u8>> {
    let text = text.as_str()?;
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).ok()).collect()
}

fn open_with_token(secret: &str, encrypted: &[u8]) -> Option<String> {
    let ((salt, sealed), mut key) = (encrypted[1..].split_at(16), [0; 32]);
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, NonZeroU32::new(100_000)?, salt, secret.as_bytes(), &mut key);
    open(&key, b"xebec masters bundle", sealed)
}

fn open(key: &[u8], purpose: &[u8], sealed: &[u8]) -> Option<String> {
    let (nonce, mut data) = (Nonce::try_assume_unique_for_key(&sealed[..12]).ok()?, sealed[12..].to_vec());
    let plain = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).ok()?)
        .open_in_place(nonce, Aad::from(purpose), &mut data)
        .ok()?;
    Some(String::from_utf8_lossy(plain).into_owned())
}
