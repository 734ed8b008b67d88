//! Java's formats JKS and JCEKS, which differ only in how they encrypt keys.

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY as SHA1, SHA1_OUTPUT_LEN, digest};
use rustls::pki_types::CertificateDer;

use super::{Key, Store, StoreError, utf16, whole};

/// The algorithm with which JKS encrypts keys.
pub(super) const PROTECTOR: &str = "1.3.6.1.4.1.42.2.17.1.1";
const MAGICS: [[u8; 4]; 2] = [[0xfe, 0xed, 0xfe, 0xed], [0xce; 4]];
/// Part of what the store's checksum covers.
const WHITENER: &[u8] = b"Mighty Aphrodite";
const PRIVATE_KEY: u32 = 1;
const TRUSTED_CERTIFICATE: u32 = 2;
const SECRET_KEY: u32 = 3;

pub(super) fn is_jks(bytes: &[u8]) -> bool {
    MAGICS.iter().any(|magic| bytes.starts_with(magic))
}

pub(super) fn read(bytes: &[u8], password: Option<&str>) -> Result<Store, StoreError> {
    let mut reader = Reader(bytes);
    let (_magic, version, count) = (reader.u32()?, reader.u32()?, reader.u32()?);
    let (mut store, mut others) = (Store::default(), Vec::new());
    for _ in 0..count {
        let (kind, _alias, _date) = (reader.u32()?, reader.text()?, reader.take(8)?);
        match kind {
            PRIVATE_KEY => {
                store.keys.push(Key::Encrypted(reader.bytes()?.to_vec()));
                let first = store.certificates.len();
                for _ in 0..reader.u32()? {
                    store.certificates.push(reader.certificate(version)?);
                }
                store.trusted.extend(store.certificates.get(first).cloned());
            }
            TRUSTED_CERTIFICATE => others.push(reader.certificate(version)?),
            SECRET_KEY => return Err(StoreError::Unsupported("a secret key".to_owned())),
            _ => return Err(StoreError::Corrupt),
        }
    }
    let covered = &bytes[..bytes.len() - reader.0.len()];
    let checksum = reader.take(SHA1_OUTPUT_LEN)?;
    if password.is_some_and(|it| sha1(&[&utf16(it), WHITENER, covered]) != checksum) {
        return Err(StoreError::Password);
    }
    store.trusted.extend_from_slice(&others);
    store.certificates.extend(others);
    Ok(store)
}

/// `data` is a salt, the key XOR a chain of digests, and a checksum.
pub(super) fn decrypt(data: &[u8], password: &str) -> Result<Vec<u8>, StoreError> {
    let (salt, rest) = whole(data.split_first_chunk::<SHA1_OUTPUT_LEN>())?;
    let (encrypted, checksum) = whole(rest.split_last_chunk::<SHA1_OUTPUT_LEN>())?;
    let (password, mut mask, mut key) = (utf16(password), salt.to_vec(), Vec::new());
    for block in encrypted.chunks(SHA1_OUTPUT_LEN) {
        mask = sha1(&[&password, &mask]);
        key.extend(block.iter().zip(&mask).map(|(byte, mask)| byte ^ mask));
    }
    if sha1(&[&password, &key]) == checksum { Ok(key) } else { Err(StoreError::Password) }
}

fn sha1(parts: &[&[u8]]) -> Vec<u8> {
    digest(&SHA1, &parts.concat()).as_ref().to_vec()
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], StoreError> {
        whole(self.0.split_off(..length))
    }

    fn u32(&mut self) -> Result<u32, StoreError> {
        whole(self.take(4)?.try_into().ok()).map(u32::from_be_bytes)
    }

    fn text(&mut self) -> Result<&'a [u8], StoreError> {
        let length = whole(self.take(2)?.try_into().ok()).map(u16::from_be_bytes)?;
        self.take(length.into())
    }

    fn bytes(&mut self) -> Result<&'a [u8], StoreError> {
        let length = self.u32()?;
        self.take(length as usize)
    }

    /// From version 2 on, its type comes first.
    fn certificate(&mut self, version: u32) -> Result<CertificateDer<'static>, StoreError> {
        if version >= 2 {
            self.text()?;
        }
        Ok(self.bytes()?.to_vec().into())
    }
}
