//! Reads PEM text as Go's `encoding/pem` does, which skips other text and malformed blocks, and tells which blocks have headers.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use x509_parser::prelude::{FromDer, X509Certificate};

pub(super) const CERTIFICATE: &str = "CERTIFICATE";

pub(super) struct Block<'t> {
    pub(super) label: &'t str,
    pub(super) has_headers: bool,
    pub(super) der: Vec<u8>,
}

impl Block<'_> {
    /// Parses the block's contents as one X.509 certificate.
    pub(super) fn certificate(&self) -> Option<X509Certificate<'_>> {
        let (rest, certificate) = X509Certificate::from_der(&self.der).ok()?;
        rest.is_empty().then_some(certificate)
    }
}

pub(super) fn blocks(text: &str) -> Vec<Block<'_>> {
    let mut blocks = Vec::new();
    let (mut open, mut has_headers, mut body) = (None, false, String::new());
    for line in text.lines() {
        if let Some(label) = boundary(line, "-----BEGIN ") {
            (open, has_headers, body) = (Some(label), false, String::new());
        } else if let Some(label) = boundary(line, "-----END ") {
            if open.take() == Some(label)
                && let Ok(der) = STANDARD.decode(&body)
            {
                blocks.push(Block { label, has_headers, der });
            }
        } else if line.contains(':') {
            has_headers = true;
        } else {
            body.extend(line.split_whitespace());
        }
    }
    blocks
}

/// Returns the label of a PEM boundary line that begins with `start` and ends with `-----`, or `None` for any other line.
fn boundary<'t>(line: &'t str, start: &str) -> Option<&'t str> {
    line.trim_end().strip_prefix(start)?.strip_suffix("-----")
}
