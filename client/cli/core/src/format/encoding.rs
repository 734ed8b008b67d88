//! Hexadecimal and base64 (RFC 4648, padded), for formats and JSON.

use base64::{Engine as _, prelude::BASE64_STANDARD};

const HEX: &[u8; 16] = b"0123456789abcdef";

/// Appends two lower-case digits for each byte.
pub(crate) fn hex(bytes: &[u8], out: &mut Vec<u8>) {
    for byte in bytes {
        out.push(HEX[usize::from(byte >> 4)]);
        out.push(HEX[usize::from(byte & 15)]);
    }
}

/// Appends four characters for each three bytes, padded with `=`.
pub(crate) fn base64(bytes: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(BASE64_STANDARD.encode(bytes).as_bytes());
}

#[cfg(test)]
mod tests {
    use tidemark_formats::json::from_base64;

    use super::*;

    #[test]
    fn base64_is_padded_and_read_back() {
        let mut out = Vec::new();
        base64(b"\xfb\xff", &mut out);
        assert_eq!(out, b"+/8=");
        assert_eq!(from_base64("+/8=").as_deref(), Some(&b"\xfb\xff"[..]));
    }

    #[test]
    fn invalid_base64_is_refused() {
        for wrong in ["A", "Zm9v!", "Zg===", "Zm 9v", "=Zg"] {
            assert_eq!(from_base64(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn hexadecimal_has_two_digits_for_each_byte() {
        let mut out = Vec::new();
        hex(&[0, 0x1f, 0xff], &mut out);
        assert_eq!(out, b"001fff");
    }
}
