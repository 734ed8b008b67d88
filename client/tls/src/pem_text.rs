//! Prepares the content of a PEM file for the parser.

/// Decodes `content` by its byte-order mark, and drops the marks of concatenated files, which would
/// hide the blocks that follow them.
///
/// Other content stays as it is. PEM allows any bytes between its blocks (RFC 7468, section 2), and
/// the parser accepts only Base64 within them.
pub fn pem_text(content: &[u8]) -> Vec<u8> {
    match tidemark_text::decode(content) {
        Ok(text) => text.replace('\u{feff}', "").into_bytes(),
        Err(_) => content.to_vec(),
    }
}
