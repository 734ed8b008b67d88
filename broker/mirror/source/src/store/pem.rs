//! PEM text. Line breaks are optional, because a value in a properties file loses them.

use base64::{Engine as _, prelude::BASE64_STANDARD};

use super::{Key, Store, StoreError, cipher::Cipher, whole};

const DASHES: &str = "-----";

pub(super) fn read(text: &str) -> Result<Store, StoreError> {
    let text: String = text.lines().filter(|line| !line.trim_start().starts_with('#')).collect();
    let mut store = Store { is_ordered: true, ..Store::default() };
    for block in text.split("-----BEGIN ").skip(1) {
        let (label, rest) = whole(block.split_once(DASHES))?;
        let body: String = whole(rest.split_once("-----END "))?.0.split_whitespace().collect();
        match label {
            "CERTIFICATE" => store.certificates.push(from_base64(&body)?.into()),
            "ENCRYPTED PRIVATE KEY" => store.keys.push(Key::Encrypted(from_base64(&body)?)),
            "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => store.keys.push(key(&body)?),
            _ => {}
        }
    }
    store.trusted.clone_from(&store.certificates);
    Ok(store)
}

fn key(body: &str) -> Result<Key, StoreError> {
    let Some((_, rest)) = body.split_once("DEK-Info:") else {
        return from_base64(body).map(Key::Plain);
    };
    let (name, rest) = whole(rest.split_once(','))?;
    let cipher = match name {
        "AES-128-CBC" => Cipher::Aes128,
        "AES-192-CBC" => Cipher::Aes192,
        "AES-256-CBC" => Cipher::Aes256,
        "DES-CBC" => Cipher::Des,
        "DES-EDE3-CBC" => Cipher::TripleDes,
        _ => return Err(StoreError::Unsupported("a cipher other than AES or DES".to_owned())),
    };
    let (iv, data) = whole(rest.split_at_checked(2 * cipher.block_bytes()))?;
    Ok(Key::Traditional { cipher, iv: whole(from_hex(iv))?, data: from_base64(data)? })
}

fn from_base64(text: &str) -> Result<Vec<u8>, StoreError> {
    whole(BASE64_STANDARD.decode(text).ok())
}

pub(crate) fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let byte = |pair: &[u8]| u8::try_from(digit(pair[0])? * 16 + digit(*pair.get(1)?)?).ok();
    text.as_bytes().chunks(2).map(byte).collect()
}
