//! Makes D-Bus method calls to systemd's manager over its private socket, which needs no D-Bus daemon.
//!
//! zbus encodes and decodes the messages, but its `Connection` cannot be used here: systemd gives its well-known name as the sender of its
//! messages, and zbus accepts only unique names.

use std::io;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use zbus::wire::Endian;
use zbus::wire::serialized::{Context, Data};
use zbus::{DynamicType, Message, Variant};

pub(super) const SOCKET: &str = "/run/systemd/private";
const METHOD_RETURN: u8 = 2;
const ERROR: u8 = 3;
const FIELD_ERROR_NAME: u8 = 4;
/// The maximum size of a D-Bus message that is accepted, which is far more than any message of systemd has.
const MAX_MESSAGE: u64 = 16 << 20;

/// The header of a D-Bus message: byte order, type, flags, version, length of the body, serial, and the header's fields.
type Header<Fields> = (u8, u8, u8, u8, u32, u32, Fields);

#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error("{SOCKET}: {0}")]
    Socket(#[from] io::Error),
    #[error("invalid D-Bus message: {0}")]
    Encoding(#[from] Box<zbus::Error>),
    #[error("{name}: {message}")]
    Rejected { name: String, message: String },
}

/// A connection to systemd's manager. It makes one call at a time, so the next reply belongs to that call.
pub(super) struct Manager(BufReader<UnixStream>);

impl Manager {
    pub(super) async fn connect() -> Result<Manager, CallError> {
        let mut stream = BufReader::new(UnixStream::connect(SOCKET).await?);
        let user = hex::encode(rustix::process::geteuid().as_raw().to_string());
        // BEGIN goes ahead: systemd overlooks a call that it reads together with it.
        let greeting = format!("\0AUTH EXTERNAL {user}\r\nBEGIN\r\n");
        stream.write_all(greeting.as_bytes()).await?;
        let mut reply = String::new();
        stream.read_line(&mut reply).await?;
        if !reply.starts_with("OK ") {
            let message = format!("authentication failed: {:?}", reply.trim());
            return Err(io::Error::other(message).into());
        }
        Ok(Manager(stream))
    }

    /// Calls a method of systemd's manager, and discards its return value.
    pub(super) async fn call(
        &mut self,
        method: &'static str,
        arguments: &(impl serde::Serialize + DynamicType),
    ) -> Result<(), CallError> {
        let call = Message::method_call("/org/freedesktop/systemd1", method)
            .interface("org.freedesktop.systemd1.Manager")
            .build(arguments)
            .map_err(Box::new)?;
        self.0.write_all(call.data().bytes()).await?;
        loop {
            let (kind, message) = self.receive().await?;
            match kind {
                METHOD_RETURN => return Ok(()),
                ERROR => return Err(rejection(&message).map_err(Box::new)?),
                // Every client of this socket gets every signal.
                _ => {}
            }
        }
    }

    /// Reads the next D-Bus message, and returns its message type and its bytes.
    async fn receive(&mut self) -> Result<(u8, Vec<u8>), CallError> {
        let mut message = vec![0; 16];
        self.0.read_exact(&mut message).await?;
        let start = data(&message).deserialize::<Header<u32>>();
        let ((_, kind, _, _, body, _, fields), read) = start.map_err(Box::new)?;
        let rest = u64::from(fields).next_multiple_of(8) + u64::from(body);
        if rest > MAX_MESSAGE {
            return Err(io::Error::other(format!("a message of {rest} bytes")).into());
        }
        message.resize(read + rest as usize, 0);
        self.0.read_exact(&mut message[read..]).await?;
        Ok((kind, message))
    }
}

/// Wraps bytes from systemd for decoding. systemd writes in the machine's byte order.
fn data(bytes: &[u8]) -> Data<'_, 'static> {
    Data::new(bytes, Context::new(Endian::native(), 0))
}

fn rejection(message: &[u8]) -> zbus::Result<CallError> {
    let whole = data(message);
    let ((.., fields), end) = whole.deserialize::<Header<Vec<(u8, Variant<'_>)>>>()?;
    let name = fields.iter().find_map(|field| match field {
        (FIELD_ERROR_NAME, Variant::Str(name)) => Some(name.to_string()),
        _ => None,
    });
    let body = data(message.get(end.next_multiple_of(8)..).unwrap_or_default());
    let text = body.deserialize::<String>().map(|(text, _)| text);
    Ok(CallError::Rejected { name: name.unwrap_or_default(), message: text.unwrap_or_default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn systemd_call_ignores_dbus_signals_and_its_error_includes_the_dbus_error_name() {
        let path = "/org/freedesktop/systemd1";
        let call = Message::method_call(path, "StopUnit").build(&()).unwrap();
        let signal = Message::signal(path, "org.freedesktop.systemd1.Manager", "UnitNew");
        let messages = [
            signal.build(&"a.slice"),
            Message::error(&call.header(), "org.example.Failed").build(&"no such unit"),
            Message::method_return(&call.header()).build(&7u8),
        ];
        let (ours, mut systemd) = UnixStream::pair().unwrap();
        for message in messages {
            let message = message.unwrap();
            systemd.write_all(message.data().bytes()).await.unwrap();
        }
        let mut manager = Manager(BufReader::new(ours));
        let error = manager.call("StopUnit", &()).await.unwrap_err();
        assert_eq!(error.to_string(), "org.example.Failed: no such unit");
        manager.call("StopUnit", &()).await.unwrap();
        drop(systemd);
        assert!(manager.call("StopUnit", &()).await.is_err());
    }
}
