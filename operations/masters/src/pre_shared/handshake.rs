//! The messages with which a machine exchanges a pre-shared token for a join token. The exchange uses SPAKE2 with key confirmation. This
//! module does no I/O.
//!
//! The joining machine proves first that it has derived the shared key, so that a master sees every wrong guess of the token and can delay
//! its response. The master then proves the same by sending the join token under authenticated encryption with that key.

use aws_lc_rs::{constant_time, hmac};
use serde::{Deserialize, Serialize};

use super::PreSharedToken;
use super::spake2::{Message, Side, Spake2};
use crate::encryption;
use crate::join_token::{JoinToken, Role};
use crate::preflight::Verdict;

pub type SessionId = [u8; 16];

/// Identifies one of a cluster's two pre-shared tokens: the server token or the agent token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scope {
    /// The pre-shared server token. Machines can join with it in every role, and it also decrypts snapshots.
    Server,
    /// The pre-shared token with which machines can join the cluster only as agents, and not as masters.
    Agent,
}

impl Scope {
    /// Returns the scopes of the pre-shared tokens with which a machine may join in `role`.
    pub fn admitting(role: Role) -> &'static [Self] {
        match role {
            Role::Agent => &[Self::Agent, Self::Server],
            Role::Server | Role::Witness => &[Self::Server],
        }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Request {
    /// Starts the SPAKE2 exchange in which a joining machine proves that it knows the pre-shared token. The response is a [`Challenge`].
    Start { role: Role, scope: Scope, message: Message },
    /// Finishes the exchange of a pre-shared token for a join token. `proof` shows that the joining machine has derived the same key as the
    /// master. The response is a [`Grant`].
    Finish { session: SessionId, proof: String },
    /// Finishes an exchange without requesting a join token, and instead asks whether the cluster would admit the machine. `question` is
    /// the JSON of an optional `Applicant`. The response is a [`Grant`] that holds a [`Verdict`].
    Check { session: SessionId, proof: String, question: String },
}

#[derive(Serialize, Deserialize)]
pub struct Challenge {
    pub session: SessionId,
    pub message: Message,
}

#[derive(Serialize, Deserialize)]
pub struct Grant {
    encrypted: String,
}

/// Starts one side of the SPAKE2 exchange for a pre-shared token. The `role` in which the machine joins goes into the derived key, so
/// nobody can change it in transit.
pub fn start(side: Side, role: Role, token: &PreSharedToken) -> (Spake2, Message) {
    Spake2::start(side, &format!("xebec joining {}", role.name()), "xebec cluster", &token.0)
}

#[derive(Clone)]
pub struct SessionKey([u8; 64]);

impl SessionKey {
    pub fn agree(own: Spake2, theirs: &Message) -> Option<Self> {
        own.finish(theirs).map(Self)
    }

    fn derive(&self, purpose: &str) -> String {
        hex::encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), purpose.as_bytes()))
    }

    /// Returns the joining machine's proof that it has the session key. `question` is set if the machine only asks whether it would be
    /// admitted. The proof then covers the question, so that a relay can neither change the question nor use the proof to have a join token
    /// created.
    pub fn proof(&self, question: Option<&str>) -> String {
        match question {
            Some(question) => self.derive(&format!("check {question}")),
            None => self.derive("proof"),
        }
    }

    pub fn verifies(&self, proof: &str, question: Option<&str>) -> bool {
        let expected = self.proof(question);
        constant_time::verify_slices_are_equal(expected.as_bytes(), proof.as_bytes()).is_ok()
    }

    pub fn grant(&self, token: &JoinToken) -> anyhow::Result<Grant> {
        let encrypted = encryption::encrypt_text(&self.derive("grant"), &token.to_string())?;
        Ok(Grant { encrypted })
    }

    /// Decrypts the join token that a master has sent in `grant`. Returns `None` if the master derived a different session key.
    pub fn open(&self, grant: &Grant) -> Option<JoinToken> {
        encryption::decrypt_text(&self.derive("grant"), &grant.encrypted)?.parse().ok()
    }

    pub fn answer(&self, verdict: &Verdict) -> anyhow::Result<Grant> {
        let encrypted = encryption::encrypt_text(&self.derive("verdict"), &serde_json::to_string(verdict)?)?;
        Ok(Grant { encrypted })
    }

    /// Decrypts the master's answer in `grant` to the question whether the cluster would admit this machine. Returns `None` if the master
    /// derived a different session key.
    pub fn open_answer(&self, grant: &Grant) -> Option<Verdict> {
        let text = encryption::decrypt_text(&self.derive("verdict"), &grant.encrypted)?;
        Some(serde_json::from_str(&text).unwrap_or(Verdict::Unknown))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::join_token::BootstrapToken;

    #[test]
    fn pre_shared_token_handshake_succeeds_only_if_both_sides_have_the_same_token_and_role() {
        let granted = JoinToken { ca_hash: [7; 32], bootstrap: BootstrapToken::random() };
        for (role, token, is_right) in
            [(Role::Agent, "right", true), (Role::Agent, "wrong", false), (Role::Server, "right", false)]
        {
            let (client, first) = start(Side::Client, Role::Agent, &PreSharedToken("right".into()));
            let (server, second) = start(Side::Server, role, &PreSharedToken(token.into()));
            let client = SessionKey::agree(client, &second).unwrap();
            let server = SessionKey::agree(server, &first).unwrap();
            assert_eq!(server.verifies(&client.proof(None), None), is_right);
            assert!(!server.verifies("", None));
            let of_check = client.proof(Some("a"));
            assert_eq!(server.verifies(&of_check, Some("a")), is_right);
            assert!(!server.verifies(&of_check, Some("b")) && !server.verifies(&of_check, None));
            assert!(client.open(&server.grant(&granted).unwrap()) == is_right.then(|| granted.clone()));
        }
    }
}
