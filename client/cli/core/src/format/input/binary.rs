//! Detects input that is not UTF-8 text, and suggests how to send it without corrupting it.

/// Bytes at the beginning of the input that decide on its format.
pub(super) const HEAD_BYTES: usize = 10;

/// File signatures, and what to tell the user. `?` matches any byte.
const FORMATS: [(&[u8], &str); 9] = [
    (b"\x1f\x8b", "gzip-compressed; pipe it through `gzip -dc`"),
    (b"\x28\xb5\x2f\xfd", "zstd-compressed; pipe it through `zstd -dc`"),
    (b"\x04\x22\x4d\x18", "lz4-compressed; pipe it through `lz4 -dc`"),
    (b"\xfd7zXZ\0", "xz-compressed; pipe it through `xz -dc`"),
    (b"BZh?1AY&SY", "bzip2-compressed; pipe it through `bzip2 -dc`"),
    (b"PK\x03\x04", "a zip archive or a spreadsheet; unpack it, or export it as CSV"),
    (b"\xd0\xcf\x11\xe0", "an Excel workbook or another Office file; export it as CSV"),
    (b"PAR1\x15", "a Parquet file; export it as CSV or JSON"),
    (b"Obj\x01", "an Avro container file; export it as JSON"),
];

/// What an input is that begins with `head`, if it is a known binary format.
pub(super) fn format(head: &[u8]) -> Option<&'static str> {
    let matches = |signature: &[u8]| {
        head.len() >= signature.len()
            && signature.iter().zip(head).all(|(wanted, byte)| *wanted == b'?' || wanted == byte)
    };
    FORMATS.iter().find(|(signature, _)| matches(signature)).map(|(_, advice)| *advice)
}

/// Why an input that begins with `head` cannot be CSV or JSON.
pub(super) fn not_text(head: &[u8]) -> Option<&'static str> {
    let has_zeros = head.split(|byte| *byte == b'\n').next().is_some_and(|line| line.contains(&0));
    let zeros = "binary, UTF-32, or UTF-16 without a byte-order mark; save text as UTF-8";
    format(head).or(has_zeros.then_some(zeros))
}

/// Names the first byte that is not UTF-8, and what to do.
pub(super) fn not_utf8(text: &[u8]) -> String {
    let valid = std::str::from_utf8(text).map_or_else(|error| error.valid_up_to(), str::len);
    let byte = text.get(valid).copied().unwrap_or_default();
    let advice = if is_legacy_text(text) {
        "if the whole file is text from Windows, convert it with `iconv -f WINDOWS-1252 -t UTF-8`"
    } else {
        "save text as UTF-8; send binary data with --json and `value_base64`, or with --whole"
    };
    format!("byte {byte:#04x} at column {} is not UTF-8; {advice}", valid + 1)
}

/// Whether this reads as Windows-1252: accented letters and signs beside ASCII, with no control
/// characters, escaped or not, and no UTF-8 that a conversion would garble.
pub(super) fn is_legacy_text(text: &[u8]) -> bool {
    let is_control = |byte: &u8| byte.is_ascii_control() && !byte.is_ascii_whitespace();
    let is_unassigned = |byte: &u8| [0x81, 0x8d, 0x8f, 0x90, 0x9d].contains(byte);
    !text.iter().any(|byte| is_control(byte) || is_unassigned(byte))
        && !text.windows(5).any(|five| five == br"\u000" || five == br"\u001")
        && !text.windows(3).any(|three| three.iter().all(|byte| !byte.is_ascii()))
        && text.utf8_chunks().all(|chunk| chunk.valid().is_ascii())
}
