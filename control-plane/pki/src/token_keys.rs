//! The keys of service-account tokens: EC or RSA, as their files hold them. One key signs. During a rotation, tokens of the previous key
//! are trusted as well.
//!
//! Upstream: `pkg/serviceaccount/jwt.go`.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arc_swap::ArcSwap;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jiff::Timestamp;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use parking_lot::RwLock;
use rcgen::{KeyPair, PublicKeyData, SubjectPublicKeyInfo};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

use super::claims::Claims;

/// The maximum number of verified tokens that are cached.
const CACHE_LIMIT: usize = 4096;
/// The maximum number of verified legacy tokens that are cached.
const SIGNED_LIMIT: usize = 4096;
/// The maximum size of a token's header, which is parsed before anything is verified. Real headers have about 100 bytes.
const HEADER_BYTES_LIMIT: usize = 4096;

/// Why a key cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("the service-account key cannot be read: {0}")]
    Parse(#[from] rcgen::Error),
    #[error("the service-account key cannot be used: {0}")]
    Unusable(#[from] jsonwebtoken::errors::Error),
    #[error("there is no service-account key")]
    None,
    #[error("a public key cannot sign: give the private key")]
    Public,
}

/// The current keys that sign and verify service-account tokens. Cheap to clone; all clones see a change.
#[derive(Clone)]
pub struct TokenKeys(Arc<ArcSwap<KeySet>>);

impl std::fmt::Debug for TokenKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.jwks().iter().map(|key| &key["kid"])).finish()
    }
}

/// A set of service-account token keys, with a cache of the tokens that they have verified.
struct KeySet {
    /// The keys, with the signing key first. There is at least one.
    keys: Vec<SigningKey>,
    verified: VerifiedTokens,
    /// A cache of the digests of legacy service-account tokens whose signature one of this set's keys has verified.
    signed: RwLock<HashSet<[u8; 32]>>,
}

impl KeySet {
    fn read<T: AsRef<str>>(pems: &[T]) -> Result<Self, KeyError> {
        let keys = pems.iter().map(|pem| SigningKey::from_pem(pem.as_ref()));
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        if keys.is_empty() {
            Err(KeyError::None)
        } else {
            Ok(Self { keys, verified: VerifiedTokens::default(), signed: RwLock::default() })
        }
    }
}

impl TokenKeys {
    /// Parses keys from PEM, with the signing key first. Public keys only verify.
    ///
    /// # Errors
    ///
    /// Fails if a key cannot be used.
    pub fn from_pems<T: AsRef<str>>(pems: &[T]) -> Result<Self, KeyError> {
        Ok(Self(Arc::new(ArcSwap::from_pointee(KeySet::read(pems)?))))
    }

    /// Replaces the service-account token keys with those in `pems`, in this handle and in all of its clones.
    ///
    /// # Errors
    ///
    /// Fails if a key cannot be used. Nothing changes then.
    pub fn replace<T: AsRef<str>>(&self, pems: &[T]) -> Result<(), KeyError> {
        self.0.store(Arc::new(KeySet::read(pems)?));
        Ok(())
    }

    /// Returns the public keys, each as a SubjectPublicKeyInfo in DER, with that of the signing key first.
    pub(crate) fn public_keys(&self) -> Vec<Vec<u8>> {
        let set = self.0.load();
        set.keys.iter().map(|key| key.public.clone()).collect()
    }

    pub fn algorithm_names(&self) -> Vec<&'static str> {
        let set = self.0.load();
        let mut names: Vec<_> = set.keys.iter().map(SigningKey::algorithm_name).collect();
        names.dedup();
        names
    }

    pub fn jwks(&self) -> Vec<Value> {
        let set = self.0.load();
        set.keys.iter().map(|key| key.jwk.clone()).collect()
    }

    pub fn sign(&self, claims: &impl Serialize) -> Result<String, KeyError> {
        self.0.load().keys[0].sign(claims)
    }

    /// Returns the token's claims if one of the keys has signed it. The result is cached by the token's digest.
    pub fn open(&self, token: &str, digest: [u8; 32], now: Timestamp) -> Option<Arc<Claims>> {
        let set = self.0.load();
        let claims: Claims = set.keys.iter().find_map(|key| key.open(token))?;
        let claims = Arc::new(claims);
        set.verified.put(digest, claims.clone(), now);
        Some(claims)
    }

    /// Returns whether one of the trusted service-account keys has signed the token, whatever the token's claims are. The result is cached
    /// by the token's digest.
    pub fn has_signed(&self, token: &str) -> bool {
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, token.as_bytes());
        let digest: [u8; 32] = digest.as_ref().try_into().expect("SHA-256 has 32 bytes");
        let set = self.0.load();
        if set.signed.read().contains(&digest) {
            return true;
        }
        let is_signed = |key: &SigningKey| key.open::<IgnoredAny>(token).is_some();
        if !set.keys.iter().any(is_signed) {
            return false;
        }
        let mut signed = set.signed.write();
        if signed.len() >= SIGNED_LIMIT {
            signed.clear();
        }
        signed.insert(digest);
        true
    }

    /// Returns the cached claims of an already verified token, by the token's digest.
    pub fn cached(&self, digest: &[u8; 32]) -> Option<Arc<Claims>> {
        self.0.load().verified.get(digest)
    }
}

/// A cache of the claims of tokens whose signature was verified, keyed by the token's digest.
#[derive(Default)]
struct VerifiedTokens(RwLock<HashMap<[u8; 32], Arc<Claims>>>);

impl VerifiedTokens {
    fn get(&self, digest: &[u8; 32]) -> Option<Arc<Claims>> {
        self.0.read().get(digest).cloned()
    }

    fn put(&self, digest: [u8; 32], claims: Arc<Claims>, now: Timestamp) {
        let mut held = self.0.write();
        if held.len() >= CACHE_LIMIT {
            held.retain(|_, c| c.exp > now.as_second());
            if held.len() >= CACHE_LIMIT {
                held.clear();
            }
        }
        held.insert(digest, claims);
    }
}

/// A private key for service-account tokens, with the values derived from it.
struct SigningKey {
    algorithm: Algorithm,
    header: Header,
    /// The private key for signing, or `None` if only the public key is known.
    signing: Option<EncodingKey>,
    verifying: DecodingKey,
    validation: Validation,
    jwk: Value,
    public: Vec<u8>,
}

impl SigningKey {
    /// Parses a key from PEM: PKCS#8, or PKCS#1 for RSA.
    fn from_pem(pem: &str) -> Result<Self, KeyError> {
        if pem.contains("BEGIN PUBLIC KEY") {
            return Self::from_public_pem(pem);
        }
        let pair = KeyPair::from_pem(pem)?;
        let public_pem = pair.public_key_pem();
        let is_ec = pair.is_compatible(&rcgen::PKCS_ECDSA_P256_SHA256);
        let (algorithm, signing, verifying) = if is_ec {
            let signing = EncodingKey::from_ec_pem(pem.as_bytes())?;
            (Algorithm::ES256, signing, DecodingKey::from_ec_pem(public_pem.as_bytes())?)
        } else {
            let signing = EncodingKey::from_rsa_pem(pem.as_bytes())?;
            (Algorithm::RS256, signing, DecodingKey::from_rsa_pem(public_pem.as_bytes())?)
        };
        Self::new(algorithm, Some(signing), verifying, pair.subject_public_key_info())
    }

    fn from_public_pem(pem: &str) -> Result<Self, KeyError> {
        let public = SubjectPublicKeyInfo::from_pem(pem)?;
        let (algorithm, verifying) = if public.algorithm() == &rcgen::PKCS_ECDSA_P256_SHA256 {
            (Algorithm::ES256, DecodingKey::from_ec_pem(pem.as_bytes())?)
        } else {
            (Algorithm::RS256, DecodingKey::from_rsa_pem(pem.as_bytes())?)
        };
        Self::new(algorithm, None, verifying, public.subject_public_key_info())
    }

    fn new(
        algorithm: Algorithm,
        signing: Option<EncodingKey>,
        verifying: DecodingKey,
        public: Vec<u8>,
    ) -> Result<Self, KeyError> {
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &public);
        let id = URL_SAFE_NO_PAD.encode(digest);
        let mut jwk = Jwk::from_decoding_key(&verifying, Some(algorithm))?;
        jwk.common.key_id = Some(id.clone());
        jwk.common.public_key_use = Some(PublicKeyUse::Signature);
        let header = Header { typ: None, kid: Some(id), ..Header::new(algorithm) };
        // Times, audience and issuer are checked by `verify`, which says what was wrong.
        let mut validation = Validation::new(algorithm);
        validation.validate_exp = false;
        validation.validate_aud = false;
        validation.required_spec_claims.clear();
        let jwk = serde_json::to_value(jwk).expect("a key is JSON");
        Ok(Self { algorithm, header, signing, verifying, validation, jwk, public })
    }

    fn algorithm_name(&self) -> &'static str {
        if self.algorithm == Algorithm::ES256 { "ES256" } else { "RS256" }
    }

    fn sign(&self, claims: &impl Serialize) -> Result<String, KeyError> {
        let key = self.signing.as_ref().ok_or(KeyError::Public)?;
        Ok(jsonwebtoken::encode(&self.header, claims, key)?)
    }

    /// Returns the token's claims if this key has signed it.
    fn open<C: DeserializeOwned>(&self, token: &str) -> Option<C> {
        if token.find('.')? > HEADER_BYTES_LIMIT {
            return None;
        }
        jsonwebtoken::decode::<C>(token, &self.verifying, &self.validation).ok().map(|data| data.claims)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_cache_of_verified_tokens_drops_the_expired_ones() {
        let claims = |exp: i64| {
            let claims = serde_json::json!({"aud": [], "exp": exp, "iat": 0, "iss": "", "kubernetes.io": {}, "nbf": 0, "sub": ""});
            Arc::new(serde_json::from_value::<Claims>(claims).unwrap())
        };
        let cache = VerifiedTokens::default();
        for number in 0..CACHE_LIMIT as u64 {
            let mut digest = [0; 32];
            digest[..8].copy_from_slice(&number.to_le_bytes());
            cache.put(digest, claims(if number == 0 { 30 } else { 10 }), Timestamp::UNIX_EPOCH);
        }
        cache.put([1; 32], claims(30), Timestamp::from_second(20).unwrap());
        assert_eq!(cache.0.read().len(), 2);
        assert!(cache.get(&[0; 32]).is_some());
    }
}
