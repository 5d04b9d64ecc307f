//! Re-encodes certificates as plain PEM blocks, without the comments and headers around them. It does no I/O.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

/// The number of bytes whose base64 encoding fills one PEM line of 64 characters.
const LINE_BYTES: usize = 48;

/// Splits a PEM text into its certificates, and returns each one as a PEM block of its own.
pub(crate) fn certificates(text: &str) -> impl Iterator<Item = String> {
    let parsed = CertificateDer::pem_slice_iter(text.as_bytes()).map_while(Result::ok);
    parsed.map(|der| {
        let lines: String = der.chunks(LINE_BYTES).map(|line| STANDARD.encode(line) + "\n").collect();
        format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
    })
}
