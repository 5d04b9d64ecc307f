//! Streams the response to a long range request. The range is read once to compute the response's length, and again while it is sent. So it
//! takes little memory, however long it is and however slowly its client reads.

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use raft_store::LongRange;
use tokio::sync::mpsc;
use tonic::Status;
use xebec_proto::etcdserverpb as pb;
use xebec_proto::mvccpb;

use crate::convert::key_value;
use crate::error::status;
use crate::framing::FRAME_HEADER;
use crate::unary::too_large;

/// The protobuf field number of `kvs` in `RangeResponse`.
const KVS: u32 = 2;
/// The size in bytes up to which a range response is read from the store only once. A larger one is read twice: to compute its length, and
/// again to send it.
const READ_ONCE_BYTES: usize = 1024 * 1024;
/// The number of response chunks that are buffered ahead of the client.
const PIECES_AHEAD: usize = 1;

/// The encoded response to a large range request. Its length is known in advance, and it is delivered in chunks. The chunks end early if
/// reading from the store fails.
pub(crate) struct Pieces {
    pub bytes: usize,
    pub pieces: mpsc::Receiver<Bytes>,
}

/// Computes the encoded length of the response to a long range request, and starts reading that response in chunks.
///
/// # Errors
///
/// Fails if the range cannot be read, or if the response exceeds the maximum length of a message.
pub(crate) async fn respond(range: LongRange, header: Option<pb::ResponseHeader>) -> Result<Pieces, Status> {
    let (mut bytes, mut count, mut next) = (0, 0, None);
    let mut kept = Some(Vec::new());
    loop {
        let (kvs, rest) = range.piece(next).map_err(status)?;
        count += kvs.len() as i64;
        let kvs: Vec<_> = kvs.into_iter().map(key_value).collect();
        bytes += encoded_len(&kvs);
        if bytes > READ_ONCE_BYTES {
            kept = None;
        }
        if let Some(kept) = &mut kept {
            kept.push(encode(&kvs));
        }
        next = rest;
        if next.is_none() {
            break;
        }
        tokio::task::yield_now().await;
    }
    let head = pb::RangeResponse { header, ..Default::default() };
    let tail = pb::RangeResponse { count, ..Default::default() };
    let length = head.encoded_len() + bytes + tail.encoded_len();
    let announced = u32::try_from(length).map_err(|_| too_large(length))?;
    let mut first = BytesMut::with_capacity(FRAME_HEADER + head.encoded_len());
    first.put_u8(0);
    first.put_u32(announced);
    head.encode(&mut first).expect("there is room");
    let (sender, pieces) = mpsc::channel(PIECES_AHEAD);
    let send = send(range, first.freeze(), kept, tail.encode_to_vec().into(), sender);
    tokio::spawn(send);
    Ok(Pieces { bytes: FRAME_HEADER + length, pieces })
}

/// Sends the chunks of a range response to the channel `pieces`: the chunk `first`, then the key-value pairs, and then the chunk `last`.
/// The pairs come from `kept` if they are already encoded there, and are otherwise read from `range`.
///
/// It stops early if the client has disconnected or reading fails. The response is then truncated, and the client gets an error.
async fn send(
    range: LongRange,
    first: Bytes,
    kept: Option<Vec<Bytes>>,
    last: Bytes,
    pieces: mpsc::Sender<Bytes>,
) -> Option<()> {
    pieces.send(first).await.ok()?;
    match kept {
        Some(kept) => {
            for piece in kept {
                pieces.send(piece).await.ok()?;
            }
        }
        None => {
            let mut next = None;
            loop {
                let read = range.piece(next);
                let (kvs, rest) =
                    read.inspect_err(|error| tracing::error!(%error, "a streamed range response was aborted")).ok()?;
                let kvs: Vec<_> = kvs.into_iter().map(key_value).collect();
                pieces.send(encode(&kvs)).await.ok()?;
                next = rest;
                if next.is_none() {
                    break;
                }
            }
        }
    }
    pieces.send(last).await.ok()
}

/// Returns the encoded size of `kvs` in a `RangeResponse`, in bytes.
fn encoded_len(kvs: &[mvccpb::KeyValue]) -> usize {
    let field = |len: usize| key_len(KVS) + encoded_len_varint(len as u64) + len;
    kvs.iter().map(|kv| field(kv.encoded_len())).sum()
}

/// Encodes `kvs` as they appear in a `RangeResponse`.
fn encode(kvs: &[mvccpb::KeyValue]) -> Bytes {
    let mut out = BytesMut::with_capacity(encoded_len(kvs));
    for kv in kvs {
        encode_key(KVS, WireType::LengthDelimited, &mut out);
        encode_varint(kv.encoded_len() as u64, &mut out);
        kv.encode_raw(&mut out);
    }
    out.freeze()
}
