//! Hexadecimal and base64 (RFC 4648, padded), for formats and JSON.

const HEX: &[u8; 16] = b"0123456789abcdef";
const BASE64: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/// Appends two lower-case digits for each byte.
pub(crate) fn hex(bytes: &[u8], out: &mut Vec<u8>) {
    for byte in bytes {
        out.push(HEX[usize::from(byte >> 4)]);
        out.push(HEX[usize::from(byte & 15)]);
    }
}

/// Appends four characters for each three bytes, padded with `=`.
pub(crate) fn base64(bytes: &[u8], out: &mut Vec<u8>) {
    for chunk in bytes.chunks(3) {
        let [a, b, c] = [0, 1, 2].map(|at| chunk.get(at).copied().unwrap_or(0));
        let group = u32::from_be_bytes([0, a, b, c]);
        for place in 0..4 {
            out.push(if place <= chunk.len() {
                BASE64[(group >> (18 - 6 * place) & 63) as usize]
            } else {
                b'='
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use tidemark_formats::json::from_base64;

    use super::*;

    #[test]
    fn base64_matches_the_vectors_of_its_standard_both_ways() {
        // RFC 4648, section 10.
        for (plain, encoded) in [
            ("", ""),
            ("f", "Zg=="),
            ("fo", "Zm8="),
            ("foo", "Zm9v"),
            ("foob", "Zm9vYg=="),
            ("fooba", "Zm9vYmE="),
            ("foobar", "Zm9vYmFy"),
        ] {
            let mut out = Vec::new();
            base64(plain.as_bytes(), &mut out);
            assert_eq!(out, encoded.as_bytes());
            assert_eq!(from_base64(encoded).as_deref(), Some(plain.as_bytes()));
        }
        let all: Vec<u8> = (0..=255).collect();
        let mut out = Vec::new();
        base64(&all, &mut out);
        assert_eq!(from_base64(std::str::from_utf8(&out).unwrap()), Some(all));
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
