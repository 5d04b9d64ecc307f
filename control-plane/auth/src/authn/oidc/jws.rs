//! Compact JSON Web Signatures and the public keys that verify them (RFC 7515, 7517). `jsonwebtoken` lacks ES512.

use aws_lc_rs::signature::{
    self, EcdsaVerificationAlgorithm, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey,
};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

enum Scheme {
    Rsa(&'static RsaParameters),
    Ecdsa(&'static EcdsaVerificationAlgorithm),
}

/// The supported signature algorithms. They exclude `none`, and HMAC, whose secret would be the public key.
static ALGORITHMS: [(&str, Scheme); 9] = [
    ("RS256", Scheme::Rsa(&signature::RSA_PKCS1_2048_8192_SHA256)),
    ("RS384", Scheme::Rsa(&signature::RSA_PKCS1_2048_8192_SHA384)),
    ("RS512", Scheme::Rsa(&signature::RSA_PKCS1_2048_8192_SHA512)),
    ("PS256", Scheme::Rsa(&signature::RSA_PSS_2048_8192_SHA256)),
    ("PS384", Scheme::Rsa(&signature::RSA_PSS_2048_8192_SHA384)),
    ("PS512", Scheme::Rsa(&signature::RSA_PSS_2048_8192_SHA512)),
    ("ES256", Scheme::Ecdsa(&signature::ECDSA_P256_SHA256_FIXED)),
    ("ES384", Scheme::Ecdsa(&signature::ECDSA_P384_SHA384_FIXED)),
    ("ES512", Scheme::Ecdsa(&signature::ECDSA_P521_SHA512_FIXED)),
];

/// The algorithms that an OIDC issuer may sign with.
pub fn signing_algorithms() -> [&'static str; 9] {
    ALGORITHMS.each_ref().map(|(name, _)| *name)
}

#[derive(Deserialize)]
pub(super) struct Header {
    pub alg: String,
    kid: Option<String>,
    /// The JWS header `crit`, which lists extensions that a verifier must understand. No extension is supported, so a token with this
    /// header is rejected.
    crit: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct Issuer {
    iss: String,
}

/// A token that is not verified yet. Anybody can send one, so its claims are kept as text: parsed, they may take a hundred times as much
/// memory.
pub(super) struct Jws<'a> {
    pub header: Header,
    pub issuer: String,
    payload: &'a str,
    signed: &'a str,
    signature: Vec<u8>,
}

impl<'a> Jws<'a> {
    pub fn parse(token: &'a str) -> Option<Self> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, payload) = signed.split_once('.')?;
        let bytes = |part| URL_SAFE_NO_PAD.decode(part).ok();
        Some(Self {
            header: serde_json::from_slice(&bytes(header)?).ok()?,
            issuer: serde_json::from_slice::<Issuer>(&bytes(payload)?).ok()?.iss,
            payload,
            signed,
            signature: bytes(signature)?,
        })
    }

    /// Parses the claims. Must be called only after the signature is verified.
    pub fn claims(&self) -> Option<Value> {
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(self.payload).ok()?).ok().filter(Value::is_object)
    }
}

pub(super) struct Jwk {
    id: Option<String>,
    key: PublicKey,
}

enum PublicKey {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    /// An ECDSA key as an uncompressed point, whose length identifies the curve.
    Ecdsa(Vec<u8>),
}

impl Jwk {
    /// Parses a JSON Web Key. Returns `None` for a key of an unsupported type or use.
    pub fn parse(jwk: &Value) -> Option<Self> {
        let bytes = |name: &str| URL_SAFE_NO_PAD.decode(jwk[name].as_str()?.trim_end_matches('=')).ok();
        let number = |name| Some(bytes(name)?.into_iter().skip_while(|byte| *byte == 0).collect());
        let key = match jwk["kty"].as_str().filter(|_| jwk["use"] != "enc")? {
            "RSA" => PublicKey::Rsa(RsaPublicKeyComponents { n: number("n")?, e: number("e")? }),
            "EC" => PublicKey::Ecdsa([vec![4], bytes("x")?, bytes("y")?].concat()),
            _ => return None,
        };
        Some(Self { id: jwk["kid"].as_str().map(str::to_owned), key })
    }

    pub fn has_signed(&self, token: &Jws<'_>) -> bool {
        let Header { alg, kid, crit } = &token.header;
        if crit.is_some() || (kid.as_ref().is_some_and(|id| !id.is_empty()) && *kid != self.id) {
            return false;
        }
        let (message, signature) = (token.signed.as_bytes(), &token.signature);
        match (ALGORITHMS.iter().find(|(name, _)| name == alg), &self.key) {
            (Some((_, Scheme::Rsa(scheme))), PublicKey::Rsa(key)) => key.verify(scheme, message, signature).is_ok(),
            (Some((_, Scheme::Ecdsa(scheme))), PublicKey::Ecdsa(point)) => {
                UnparsedPublicKey::new(*scheme, point).verify(message, signature).is_ok()
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::rand::SystemRandom;
    use aws_lc_rs::signature::{EcdsaKeyPair, KeyPair};
    use serde_json::json;

    use super::*;

    fn encode(bytes: &[u8]) -> String {
        URL_SAFE_NO_PAD.encode(bytes)
    }

    #[test]
    fn modified_or_truncated_tokens_fail_verification() {
        let pair = EcdsaKeyPair::generate(&signature::ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
        let point = pair.public_key().as_ref();
        let key = json!({"kty": "EC", "x": encode(&point[1..33]), "y": encode(&point[33..])});
        let key = Jwk::parse(&key).unwrap();
        let verifies = |token: &str| Jws::parse(token).is_some_and(|token| key.has_signed(&token));
        let sign = |header: &str| {
            let signed = format!("{}.{}", encode(header.as_bytes()), encode(br#"{"iss":"a","sub":"jane"}"#));
            let signature = pair.sign(&SystemRandom::new(), signed.as_bytes()).unwrap();
            format!("{signed}.{}", encode(signature.as_ref()))
        };
        for header in [
            r#"{"alg":"ES384"}"#,
            r#"{"alg":"none"}"#,
            r#"{"alg":"ES256","kid":"other"}"#,
            r#"{"alg":"ES256","crit":["b64"]}"#,
        ] {
            assert!(!verifies(&sign(header)), "{header}");
        }
        let token = sign(r#"{"alg":"ES256"}"#);
        for at in 0..token.len() {
            assert!(!verifies(&token[..at]));
            for other in ["", "A", "_", ".", "=", "ä", &token[at..=at]] {
                let changed = format!("{}{other}{}", &token[..at], &token[at + 1..]);
                assert_eq!(verifies(&changed), changed == token, "{changed}");
            }
        }
    }
}
