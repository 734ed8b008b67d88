//! The envelope of state files and metadata snapshots: `magic | u16 version | content | u32 CRC-32`,
//! big-endian. The CRC covers everything before it.

/// Wraps the concatenation of `parts`.
pub fn seal(magic: [u8; 4], version: u16, parts: &[&[u8]]) -> Vec<u8> {
    let version = version.to_be_bytes();
    let mut bytes = Vec::with_capacity(parts.iter().map(|part| part.len()).sum::<usize>() + 10);
    for part in [&magic[..], &version].iter().chain(parts) {
        bytes.extend_from_slice(part);
    }
    let crc = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&crc.to_be_bytes());
    bytes
}

/// Returns the version, the first `N` bytes of the content and its rest, or why `bytes` are corrupt.
/// The version is read only if the checksum matches, so a corrupt file cannot pass for a newer one.
pub fn open<const N: usize>(
    magic: [u8; 4],
    bytes: &[u8],
) -> Result<(u16, [u8; N], &[u8]), &'static str> {
    const SHORT: &str = "it is too short";
    let (checked, crc) = bytes.split_last_chunk().ok_or(SHORT)?;
    let (&[found @ .., high, low], content) = checked.split_first_chunk::<6>().ok_or(SHORT)?;
    let (head, rest) = content.split_first_chunk().ok_or(SHORT)?;
    if found != magic {
        return Err("it does not start with the magic number");
    }
    if crc32fast::hash(checked) != u32::from_be_bytes(*crc) {
        return Err("its checksum does not match");
    }
    Ok((u16::from_be_bytes([high, low]), *head, rest))
}
