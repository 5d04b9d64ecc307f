//! Signed tokens, with etcd's claims: `username`, `revision` and `exp`.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/auth/jwt.go`.

use std::time::Duration;

use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey, Header, Validation};

use super::credentials::Claims;

/// The settings for JWT auth tokens: the keys that sign and verify them, and their lifetime.
pub struct Jwt {
    header: Header,
    /// The signing key. Without it, the member only verifies tokens.
    private: Option<EncodingKey>,
    public: DecodingKey,
    validation: Validation,
    ttl: Duration,
}

/// Why the options of `--auth-token=jwt` cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum JwtError {
    #[error(
        "sign-method must be one of RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, EdDSA, HS256, HS384, HS512"
    )]
    Method,
    #[error("priv-key is missing: name the file of the key that signs tokens")]
    NoKey,
    #[error(
        "priv-key is no PEM key for this sign-method ({0}); convert an EC key with `openssl pkcs8 -topk8 -nocrypt`"
    )]
    PrivateKey(jsonwebtoken::errors::Error),
    #[error("pub-key is no PEM key for this sign-method ({0})")]
    PublicKey(jsonwebtoken::errors::Error),
    #[error("pub-key does not verify what priv-key signs: use one pair, of at least 2048 bits for RSA")]
    Mismatch,
}

impl Jwt {
    /// Creates the token provider from the contents of the key files. An empty slice means that the key is not given.
    ///
    /// # Errors
    ///
    /// The method is unknown, or the keys do not match the method or each other.
    pub fn new(method: &str, private: &[u8], public: &[u8], ttl: Duration) -> Result<Self, JwtError> {
        let algorithm: Algorithm = method.parse().map_err(|_| JwtError::Method)?;
        let (signing, verifying) = match algorithm.family() {
            AlgorithmFamily::Hmac if private.is_empty() => return Err(JwtError::NoKey),
            AlgorithmFamily::Hmac => (Ok(EncodingKey::from_secret(private)), Ok(DecodingKey::from_secret(private))),
            AlgorithmFamily::Rsa => (EncodingKey::from_rsa_pem(private), DecodingKey::from_rsa_pem(public)),
            AlgorithmFamily::Ec => (EncodingKey::from_ec_pem(private), DecodingKey::from_ec_pem(public)),
            AlgorithmFamily::Ed => (EncodingKey::from_ed_pem(private), DecodingKey::from_ed_pem(public)),
        };
        let private = (!private.is_empty()).then_some(signing).transpose().map_err(JwtError::PrivateKey)?;
        let public = match verifying {
            Err(_) if public.is_empty() => Jwk::from_encoding_key(private.as_ref().ok_or(JwtError::NoKey)?, algorithm)
                .and_then(|jwk| DecodingKey::from_jwk(&jwk))
                .map_err(JwtError::PrivateKey)?,
            key => key.map_err(JwtError::PublicKey)?,
        };
        let mut validation = Validation::new(algorithm);
        (validation.leeway, validation.validate_nbf, validation.validate_aud) = (0, true, false);
        let jwt = Self { header: Header::new(algorithm), private, public, validation, ttl: Duration::from_secs(3600) };
        let probe = jwt.sign(&Claims { username: String::new(), revision: 0 });
        if jwt.private.is_none() || probe.is_some_and(|token| jwt.verify(token.as_bytes()).is_some()) {
            Ok(Self { ttl, ..jwt })
        } else {
            Err(JwtError::Mismatch)
        }
    }

    pub(super) fn sign(&self, claims: &Claims) -> Option<String> {
        let mut claims = serde_json::to_value(claims).ok()?;
        claims["exp"] = jsonwebtoken::get_current_timestamp().saturating_add(self.ttl.as_secs()).into();
        jsonwebtoken::encode(&self.header, &claims, self.private.as_ref()?).ok()
    }

    pub(super) fn verify(&self, token: &[u8]) -> Option<Claims> {
        Some(jsonwebtoken::decode(token, &self.public, &self.validation).ok()?.claims)
    }
}

impl std::fmt::Debug for Jwt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Jwt({:?})", self.header.alg)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn jwt(method: &str, private: &str, public: &str) -> Result<Jwt, JwtError> {
        Jwt::new(method, private.as_bytes(), public.as_bytes(), Duration::from_secs(600))
    }

    #[test]
    fn jwt_is_accepted_only_if_unexpired_and_signed_with_the_right_key_and_algorithm() {
        let [own, other] = [(); 2].map(|()| rcgen::KeyPair::generate().unwrap());
        let (private, public) = (own.serialize_pem(), own.public_key_pem());
        let claims = Claims { username: "a".into(), revision: 3 };
        let (signer, verifier) = (jwt("ES256", &private, "").unwrap(), jwt("ES256", "", &public).unwrap());
        let accepts = |token: String| verifier.verify(token.as_bytes()).as_ref() == Some(&claims);
        assert!(accepts(signer.sign(&claims).unwrap()) && verifier.sign(&claims).is_none());
        for wrong in [jwt("ES256", &other.serialize_pem(), ""), jwt("HS256", &public, "")] {
            assert!(!accepts(wrong.unwrap().sign(&claims).unwrap()));
        }
        let expired =
            serde_json::json!({"username": "a", "revision": 3, "exp": jsonwebtoken::get_current_timestamp() - 5});
        assert!(!accepts(jsonwebtoken::encode(&signer.header, &expired, signer.private.as_ref().unwrap()).unwrap()));
        assert!(matches!(jwt("ES256", &private, &other.public_key_pem()), Err(JwtError::Mismatch)));
        assert!(matches!(jwt("HS256", "", &public), Err(JwtError::NoKey)));
        assert!(matches!(jwt("none", &private, ""), Err(JwtError::Method)));
    }
}
