//! Writes protobuf messages backwards, from the last byte to the first. A message's content is then written before its length prefix, so
//! nothing has to be measured in advance or moved.

/// A protobuf writer whose buffer fills from the end towards the front.
pub(super) struct Writer {
    buffer: Vec<u8>,
    start: usize,
}

/// The protobuf wire type of varint fields.
const VARINT: u64 = 0;
const FIXED64: u64 = 1;
const LENGTH: u64 = 2;

impl Writer {
    pub(super) fn with_capacity(bytes: usize) -> Self {
        Self { buffer: vec![0; bytes], start: bytes }
    }

    pub(super) fn len(&self) -> usize {
        self.buffer.len() - self.start
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.buffer[self.start..]
    }

    /// Prepends bytes to the output.
    pub(super) fn put(&mut self, bytes: &[u8]) {
        if self.start < bytes.len() {
            self.grow(bytes.len());
        }
        let end = self.start;
        self.start -= bytes.len();
        self.buffer[self.start..end].copy_from_slice(bytes);
    }

    fn grow(&mut self, more: usize) {
        let mut buffer = vec![0; (self.len() + more) * 2 + 64];
        let start = buffer.len() - self.len();
        buffer[start..].copy_from_slice(self.bytes());
        *self = Self { buffer, start };
    }

    pub(super) fn varint(&mut self, value: u64) {
        let (bytes, len) = varint(value);
        self.put(&bytes[..len]);
    }

    fn tag(&mut self, number: u16, wire: u64) {
        self.varint(u64::from(number) << 3 | wire);
    }

    /// Prepends a varint field, which holds a number or a boolean.
    pub(super) fn number(&mut self, number: u16, value: u64) {
        self.varint(value);
        self.tag(number, VARINT);
    }

    pub(super) fn double(&mut self, number: u16, value: f64) {
        self.put(&value.to_le_bytes());
        self.tag(number, FIXED64);
    }

    /// Prepends a length-delimited field.
    pub(super) fn field(&mut self, number: u16, bytes: &[u8]) {
        let end = self.len();
        self.put(bytes);
        self.close(number, end);
    }

    /// Prepends the tag and length that turn the most recently written bytes into the length-delimited field `number`. `end` is the length
    /// that the output had before those bytes were written.
    pub(super) fn close(&mut self, number: u16, end: usize) {
        self.varint((self.len() - end) as u64);
        self.tag(number, LENGTH);
    }
}

/// Encodes a number as a varint. Returns a buffer, and the number of its bytes that are used.
pub(super) fn varint(mut value: u64) -> ([u8; 10], usize) {
    let mut bytes = [0; 10];
    let mut len = 0;
    while value > 0x7f {
        bytes[len] = value as u8 | 0x80;
        value >>= 7;
        len += 1;
    }
    bytes[len] = value as u8;
    (bytes, len + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protobuf_writer_builds_a_message_from_its_last_byte_to_its_first() {
        let mut out = Writer::with_capacity(3);
        out.number(2, u64::MAX);
        out.field(1, b"text");
        out.close(17, 0);
        let inner = [&[0x0a, 4][..], b"text", &[0x10], &[0xff; 9], &[1]].concat();
        assert_eq!(out.bytes(), [&[0x8a, 1, 17][..], &inner].concat());
    }
}
