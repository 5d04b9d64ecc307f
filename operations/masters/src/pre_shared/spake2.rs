//! A safe binding of AWS-LC's SPAKE2, which `aws-lc-rs` does not wrap.
#![expect(unsafe_code, reason = "calls of a C library")]

use std::ptr::NonNull;

use aws_lc_sys::{
    SPAKE2_CTX, SPAKE2_CTX_free, SPAKE2_CTX_new, SPAKE2_generate_msg, SPAKE2_process_msg,
    spake2_role_t_spake2_role_alice as ALICE, spake2_role_t_spake2_role_bob as BOB,
};

pub type Message = [u8; 32];

pub enum Side {
    Client,
    Server,
}

/// The state of one party in a SPAKE2 password-authenticated key exchange.
pub struct Spake2(NonNull<SPAKE2_CTX>);

// SAFETY: the context is plain heap memory with a single owner.
unsafe impl Send for Spake2 {}

impl Spake2 {
    /// Starts a SPAKE2 key exchange. Returns its state, and the message to send to the other side. Both sides must use the same `client`
    /// and `server` names.
    pub fn start(side: Side, client: &str, server: &str, password: &str) -> (Self, Message) {
        let (role, own, other) = match side {
            Side::Client => (ALICE, client, server),
            Side::Server => (BOB, server, client),
        };
        // SAFETY: each pointer comes with its length, and the names are copied.
        let context = unsafe { SPAKE2_CTX_new(role, own.as_ptr(), own.len(), other.as_ptr(), other.len()) };
        let this = Self(NonNull::new(context).expect("only an allocation can fail"));
        let (mut message, mut length) = (Message::default(), 0);
        // SAFETY: the context is valid, and each pointer comes with its length.
        let status = unsafe {
            SPAKE2_generate_msg(
                this.0.as_ptr(),
                message.as_mut_ptr(),
                &raw mut length,
                message.len(),
                password.as_ptr(),
                password.len(),
            )
        };
        assert!(status == 1 && length == message.len(), "a new context generates a message");
        (this, message)
    }

    /// Finishes the SPAKE2 exchange with the other side's message, and returns the shared key. Both sides get the same key only if their
    /// passwords match. Returns `None` if the message is not a point on the elliptic curve.
    pub fn finish(self, theirs: &Message) -> Option<[u8; 64]> {
        let (mut key, mut length) = ([0; 64], 0);
        // SAFETY: the context is valid, and each pointer comes with its length.
        let status = unsafe {
            SPAKE2_process_msg(
                self.0.as_ptr(),
                key.as_mut_ptr(),
                &raw mut length,
                key.len(),
                theirs.as_ptr(),
                theirs.len(),
            )
        };
        (status == 1 && length == key.len()).then_some(key)
    }
}

impl Drop for Spake2 {
    fn drop(&mut self) {
        // SAFETY: the context came from `SPAKE2_CTX_new`, and is freed once.
        unsafe { SPAKE2_CTX_free(self.0.as_ptr()) }
    }
}
