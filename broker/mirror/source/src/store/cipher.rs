//! Password-based decryption: PBES1 and PBES2 (RFC 8018), PKCS12's schemes (RFC 7292), and OpenSSL's
//! traditional PEM encryption.

use std::num::NonZeroU32;

use cbc::cipher::{
    BlockCipherDecrypt, BlockModeDecrypt as _, InnerIvInit as _, KeyInit, block_padding::Pkcs7,
};
use md5::{Digest as _, Md5};
use ring::{
    digest::{self, SHA1_FOR_LEGACY_USE_ONLY as SHA1},
    pbkdf2,
};

use super::{StoreError, utf16, whole};
use tidemark_tls::asn1::{SEQUENCE, Value};

/// `keytool` uses 10,000 or 50,000 iterations for each key, and OWASP recommends 600,000.
const ITERATIONS_MAX: u32 = 4_000_000;
const SALT_BYTES_MAX: usize = 1024;
const PBKDF2: &str = "1.2.840.113549.1.5.12";

/// The iterations of key derivation that one store has used.
#[derive(Default)]
pub(crate) struct Budget(u32);

impl Budget {
    pub(super) fn spend(&mut self, iterations: u32) -> Result<NonZeroU32, StoreError> {
        self.0 = self.0.saturating_add(iterations);
        if self.0 > ITERATIONS_MAX {
            let what = format!("more than {ITERATIONS_MAX} iterations of key derivation");
            return Err(StoreError::Unsupported(what));
        }
        whole(NonZeroU32::new(iterations))
    }
}

/// A block cipher in CBC mode.
#[derive(Clone, Copy)]
pub(crate) enum Cipher {
    Aes128,
    Aes192,
    Aes256,
    Des,
    TripleDes,
    Rc2 { key_bytes: usize },
}

impl Cipher {
    fn key_bytes(self) -> usize {
        match self {
            Self::Des => 8,
            Self::Aes128 => 16,
            Self::Aes192 | Self::TripleDes => 24,
            Self::Aes256 => 32,
            Self::Rc2 { key_bytes } => key_bytes,
        }
    }

    pub(super) fn block_bytes(self) -> usize {
        if matches!(self, Self::Aes128 | Self::Aes192 | Self::Aes256) { 16 } else { 8 }
    }

    fn decrypt(self, key: &[u8], iv: &[u8], data: &[u8]) -> Result<Vec<u8>, StoreError> {
        match self {
            Self::Aes128 => cbc::<aes::Aes128Dec>(key, iv, data),
            Self::Aes192 => cbc::<aes::Aes192Dec>(key, iv, data),
            Self::Aes256 => cbc::<aes::Aes256Dec>(key, iv, data),
            Self::Des => cbc::<des::Des>(key, iv, data),
            Self::TripleDes => cbc::<des::TdesEde3>(key, iv, data),
            Self::Rc2 { .. } => cbc::<rc2::Rc2>(key, iv, data),
        }
    }
}

fn cbc<C: BlockCipherDecrypt + KeyInit>(
    key: &[u8],
    iv: &[u8],
    data: &[u8],
) -> Result<Vec<u8>, StoreError> {
    let cipher = whole(C::new_from_slice(key).ok())?;
    let mode = whole(cbc::Decryptor::inner_iv_slice_init(cipher, iv).ok())?;
    let mut buffer = data.to_vec();
    let plain = mode.decrypt_padded::<Pkcs7>(&mut buffer);
    Ok(plain.map_err(|_| StoreError::Password)?.to_vec())
}

/// Decrypts with the scheme that an `AlgorithmIdentifier` names.
pub(super) fn decrypt(
    algorithm: Value<'_>,
    data: &[u8],
    password: &str,
    budget: &mut Budget,
) -> Result<Vec<u8>, StoreError> {
    let [id, parameters] = whole(algorithm.first())?;
    let id = whole(id.oid())?;
    let cipher = match id.as_str() {
        "1.2.840.113549.1.5.13" => return pbes2(parameters, data, password, budget),
        "1.2.840.113549.1.5.3" => Cipher::Des,
        "1.2.840.113549.1.12.1.3" => Cipher::TripleDes,
        "1.2.840.113549.1.12.1.5" => Cipher::Rc2 { key_bytes: 16 },
        "1.2.840.113549.1.12.1.6" => Cipher::Rc2 { key_bytes: 5 },
        _ => return Err(unknown(&id)),
    };
    let (salt, iterations) = salt_and_iterations(parameters, budget)?;
    if matches!(cipher, Cipher::Des) {
        let first = Md5::digest([password.as_bytes(), &salt].concat());
        let both = (1..iterations.get()).fold(first, |last, _| Md5::digest(last));
        return cipher.decrypt(&both[..8], &both[8..], data);
    }
    let derive = |id, bytes| derive(&SHA1, password, &salt, iterations, id, bytes);
    cipher.decrypt(&derive(1, cipher.key_bytes()), &derive(2, cipher.block_bytes()), data)
}

fn pbes2(
    parameters: Value<'_>,
    data: &[u8],
    password: &str,
    budget: &mut Budget,
) -> Result<Vec<u8>, StoreError> {
    let [derivation, encryption] = whole(parameters.first())?;
    let ([function, settings], [cipher, iv]) =
        (whole(derivation.first())?, whole(encryption.first())?);
    if let Some(other) = function.oid().filter(|id| id != PBKDF2) {
        return Err(unknown(&other));
    }
    let cipher = match whole(cipher.oid())?.as_str() {
        "2.16.840.1.101.3.4.1.2" => Cipher::Aes128,
        "2.16.840.1.101.3.4.1.22" => Cipher::Aes192,
        "2.16.840.1.101.3.4.1.42" => Cipher::Aes256,
        "1.2.840.113549.3.7" => Cipher::TripleDes,
        other => return Err(unknown(other)),
    };
    let hash = whole(settings.fields())?.into_iter().skip(2).find(|it| it.tag == SEQUENCE);
    let hash = hash.map(|it| whole(it.first().and_then(|[id]| id.oid()))).transpose()?;
    let hash = match hash.as_deref() {
        None | Some("1.2.840.113549.2.7") => pbkdf2::PBKDF2_HMAC_SHA1,
        Some("1.2.840.113549.2.9") => pbkdf2::PBKDF2_HMAC_SHA256,
        Some("1.2.840.113549.2.10") => pbkdf2::PBKDF2_HMAC_SHA384,
        Some("1.2.840.113549.2.11") => pbkdf2::PBKDF2_HMAC_SHA512,
        Some(other) => return Err(unknown(other)),
    };
    let (salt, iterations) = salt_and_iterations(settings, budget)?;
    let mut key = vec![0; cipher.key_bytes()];
    pbkdf2::derive(hash, iterations, &salt, password.as_bytes(), &mut key);
    cipher.decrypt(&key, iv.content, data)
}

fn salt_and_iterations(
    parameters: Value<'_>,
    budget: &mut Budget,
) -> Result<(Vec<u8>, NonZeroU32), StoreError> {
    let [salt, iterations] = whole(parameters.first())?;
    let salt = whole(salt.octets().filter(|salt| salt.len() <= SALT_BYTES_MAX))?;
    Ok((salt, budget.spend(whole(iterations.number())?)?))
}

/// PKCS12's key derivation (RFC 7292, appendix B.2). The id is 1 for a key, 2 for an IV, and 3 for
/// the key of a MAC.
pub(super) fn derive(
    hash: &'static digest::Algorithm,
    password: &str,
    salt: &[u8],
    iterations: NonZeroU32,
    id: u8,
    bytes: usize,
) -> Vec<u8> {
    let block = hash.block_len();
    let filled = |part: &[u8]| -> Vec<u8> {
        part.iter().copied().cycle().take(part.len().next_multiple_of(block)).collect()
    };
    let mut input = [filled(salt), filled(&[utf16(password), vec![0, 0]].concat())].concat();
    let mut output = Vec::new();
    while output.len() < bytes {
        let first = digest::digest(hash, &[&vec![id; block], &input[..]].concat());
        let last = (1..iterations.get()).fold(first, |last, _| digest::digest(hash, last.as_ref()));
        output.extend_from_slice(last.as_ref());
        let addend = filled(last.as_ref());
        for number in input.chunks_mut(block) {
            let mut carry = 1;
            for (digit, added) in number.iter_mut().zip(&addend).rev() {
                [carry, *digit] =
                    (u16::from(*digit) + u16::from(*added) + u16::from(carry)).to_be_bytes();
            }
        }
    }
    output.truncate(bytes);
    output
}

/// The key is that of OpenSSL's `EVP_BytesToKey`, with MD5 and the start of the IV as the salt.
pub(super) fn decrypt_traditional(
    cipher: Cipher,
    iv: &[u8],
    data: &[u8],
    password: &str,
) -> Result<Vec<u8>, StoreError> {
    let salted = [password.as_bytes(), whole(iv.get(..8))?].concat();
    let first = Md5::digest(&salted);
    let key = [first, Md5::digest([&first[..], &salted].concat())].map(|it| it.to_vec()).concat();
    cipher.decrypt(&key[..cipher.key_bytes()], iv, data)
}

pub(super) fn unknown(oid: &str) -> StoreError {
    StoreError::Unsupported(format!("the algorithm {oid}"))
}
