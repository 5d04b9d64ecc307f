//! The WebSocket protocols of a command's streams. Each message starts with its channel number, as a byte or, in the base64 protocols, as a
//! digit. Browsers and older clients speak the versions before v4.

use std::borrow::Cow;

use axum::extract::ws::Message;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;

/// The channel number of standard input.
pub(super) const STDIN: u8 = 0;
pub(super) const STDOUT: u8 = 1;
pub(super) const STDERR: u8 = 2;
pub(super) const ERROR: u8 = 3;
pub(super) const RESIZE: u8 = 4;

/// One version of the WebSocket channel protocol.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Protocol {
    pub(super) name: &'static str,
    is_base64: bool,
    /// Whether this version of the WebSocket streaming protocol reports a command's exit as a `Status` object on its error channel. Older
    /// versions report failures as text.
    sends_status: bool,
    /// Whether this version of the WebSocket streaming protocol lets a client close one stream, such as standard input, and keep the others
    /// open.
    pub(super) closes: bool,
}

/// The supported WebSocket subprotocols for exec and attach, the preferred one first.
pub(super) const PROTOCOLS: [Protocol; 5] = [
    protocol("v5.channel.k8s.io", false, true, true),
    protocol("v4.channel.k8s.io", false, true, false),
    protocol("v4.base64.channel.k8s.io", true, true, false),
    protocol("channel.k8s.io", false, false, false),
    protocol("base64.channel.k8s.io", true, false, false),
];

const fn protocol(name: &'static str, is_base64: bool, sends_status: bool, closes: bool) -> Protocol {
    Protocol { name, is_base64, sends_status, closes }
}

/// The fields of a command's exit Status that are sent to clients of older protocol versions.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Outcome {
    status: String,
    message: String,
}

impl Protocol {
    /// Returns the version of the WebSocket streaming protocol with this subprotocol name. A client that names none gets the oldest,
    /// `channel.k8s.io`.
    pub(super) fn named(name: Option<&str>) -> Option<&'static Protocol> {
        let name = name.unwrap_or("channel.k8s.io");
        PROTOCOLS.iter().find(|protocol| protocol.name == name)
    }

    pub(super) fn message(&self, channel: u8, payload: &[u8]) -> Message {
        if self.is_base64 {
            let mut text = char::from(b'0' + channel).to_string();
            STANDARD.encode_string(payload, &mut text);
            return Message::Text(text.into());
        }
        let mut message = Vec::with_capacity(payload.len() + 1);
        message.push(channel);
        message.extend_from_slice(payload);
        Message::Binary(message.into())
    }

    /// Converts the Status that the runtime sends when a command ends into a message for the client. Returns `None` if the command
    /// succeeded and this protocol reports only failures.
    pub(super) fn outcome(&self, status: &[u8]) -> Option<Message> {
        if self.sends_status {
            return Some(self.message(ERROR, status));
        }
        let Ok(outcome) = serde_json::from_slice::<Outcome>(status) else {
            return Some(self.message(ERROR, status));
        };
        let failed = outcome.status != "Success";
        failed.then(|| self.message(ERROR, outcome.message.as_bytes()))
    }

    /// Splits a client's WebSocket message into its channel number and its payload. Returns `None` if the message has no channel number, or
    /// is invalid base64.
    pub(super) fn read<'m>(&self, message: &'m [u8]) -> Option<(u8, Cow<'m, [u8]>)> {
        let (channel, payload) = message.split_first()?;
        if !self.is_base64 {
            return Some((*channel, payload.into()));
        }
        let payload = STANDARD.decode(payload).ok()?;
        Some((channel.checked_sub(b'0')?, payload.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(name: Option<&str>, output: Message, failure: Message, success: Option<Message>) {
        let protocol = Protocol::named(name).expect("is known");
        assert_eq!(protocol.message(STDOUT, b"foo"), output);
        let status = br#"{"status":"Failure","message":"exit 1"}"#;
        assert_eq!(protocol.outcome(status), Some(failure));
        assert_eq!(protocol.outcome(br#"{"status":"Success"}"#), success);
        let read = output.into_data();
        let foo = Cow::Borrowed(&b"foo"[..]);
        assert_eq!(protocol.read(&read), Some((STDOUT, foo)));
        assert_eq!(protocol.read(b""), None);
    }

    #[test]
    fn each_websocket_channel_protocol_encodes_command_output_and_exit_status_in_its_own_format() {
        let binary = |bytes: &'static [u8]| Message::Binary(bytes::Bytes::from_static(bytes));
        let text = |text: &str| Message::Text(text.into());
        let failure = binary(b"\x03{\"status\":\"Failure\",\"message\":\"exit 1\"}");
        let success = binary(b"\x03{\"status\":\"Success\"}");
        for name in ["v5.channel.k8s.io", "v4.channel.k8s.io"] {
            check(Some(name), binary(b"\x01foo"), failure.clone(), Some(success.clone()));
        }
        for name in [None, Some("channel.k8s.io")] {
            check(name, binary(b"\x01foo"), binary(b"\x03exit 1"), None);
        }
        check(Some("base64.channel.k8s.io"), text("1Zm9v"), text("3ZXhpdCAx"), None);
        let protocol = Protocol::named(Some("v4.base64.channel.k8s.io")).expect("is known");
        assert_eq!(protocol.outcome(b"{}"), Some(text("3e30=")));
        assert_eq!(protocol.read(b"0!"), None);
        assert_eq!(Protocol::named(Some("v3.channel.k8s.io")), None);
    }
}
