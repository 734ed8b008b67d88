//! The canonical form of principal names, by which ACLs and quotas are matched with clients.
//!
//! Tools spell one certificate subject (RFC 4514) in different ways:
//!
//! | Source | Spelling |
//! |---|---|
//! | canonical | `EMAIL=a@b,O=Müller` |
//! | `openssl x509 -nameopt RFC2253` | `emailAddress=a@b,O=M\C3\BCller` |
//! | Java, and so Kafka's ACLs | `1.2.840.113549.1.9.1=#1603614062,O=Müller` |
//!
//! Attribute values and the order of the components are compared exactly, as in Kafka. `x509-cert` has a parser for
//! this syntax, but it splits `O=a\\\,b` at the escaped comma and accepts neither spaces nor quotes.

use std::{borrow::Cow, fmt::Write as _};

use const_oid::{ObjectIdentifier, db::DB};
use der::{Decode, Tag, Tagged, asn1::AnyRef};

/// Longest principal name in an ACL or a quota, in bytes.
pub const PRINCIPAL_BYTES_MAX: usize = 1024;
/// Longer text is not parsed. In hexadecimal UTF-16, a name takes four times its canonical length.
const SPELLING_BYTES_MAX: usize = 8 * PRINCIPAL_BYTES_MAX;

/// Attribute types with their names, the canonical one first. These are the common ones, which so avoid a search of
/// [`DB`], and those for which OpenSSL, Java or Windows have a name that it lacks.
const ATTRIBUTES: &[(&str, &[&str])] = &[
    ("2.5.4.3", &["CN"]),
    ("2.5.4.10", &["O"]),
    ("2.5.4.11", &["OU"]),
    ("2.5.4.6", &["C"]),
    ("2.5.4.7", &["L"]),
    ("2.5.4.8", &["ST", "S"]),
    ("0.9.2342.19200300.100.1.25", &["DC"]),
    ("0.9.2342.19200300.100.1.1", &["UID"]),
    ("1.2.840.113549.1.9.1", &["EMAIL", "emailAddress", "E"]),
    ("2.5.4.5", &["SERIALNUMBER"]),
    ("2.5.4.12", &["TITLE", "T"]),
    ("2.5.4.42", &["GN", "G"]),
    ("2.5.4.44", &["GENERATIONQUALIFIER", "GENERATION"]),
    ("2.5.4.46", &["DNQUALIFIER", "DNQ"]),
    ("2.5.4.72", &["ID-AT-ROLE", "role"]),
    ("2.5.4.97", &["ORGANIZATIONIDENTIFIER"]),
    ("1.2.840.113549.1.9.2", &["PKCS-9-AT-UNSTRUCTUREDNAME", "unstructuredName"]),
    ("1.2.840.113549.1.9.8", &["PKCS-9-AT-UNSTRUCTUREDADDRESS", "unstructuredAddress"]),
    ("1.3.6.1.4.1.311.60.2.1.1", &["JURISDICTIONL"]),
    ("1.3.6.1.4.1.311.60.2.1.2", &["JURISDICTIONST"]),
    ("1.3.6.1.4.1.311.60.2.1.3", &["JURISDICTIONC"]),
    ("1.2.643.3.131.1.1", &["INN"]),
    ("1.2.643.100.1", &["OGRN"]),
    ("1.2.643.100.3", &["SNILS"]),
    ("1.2.643.100.5", &["OGRNIP"]),
];

/// Returns the canonical form of a principal name. Only certificate subjects and the alternative names `URI:…` and
/// `DNS:…` have several spellings; any other name is returned unchanged.
pub fn canonical_principal(name: &str) -> Cow<'_, str> {
    if let Some(uri) = name.strip_prefix("URI:").filter(|uri| is_uri(uri)) {
        return uri.into();
    }
    let canonical = match name.strip_prefix("DNS:") {
        Some(host) => Some(format!("DNS:{}", host.to_ascii_lowercase())),
        None if name.len() <= SPELLING_BYTES_MAX => subject(name),
        None => None,
    };
    canonical.filter(|canonical| canonical != name).map_or(name.into(), Cow::Owned)
}

/// Whether two names are spellings of one principal.
pub fn is_same_principal(one: &str, other: &str) -> bool {
    one == other || canonical_principal(one) == canonical_principal(other)
}

/// Whether the text starts with a scheme. That keeps `URI:shop` from naming the user `shop`.
fn is_uri(text: &str) -> bool {
    let is_in_scheme = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.');
    let scheme = text.split_once(':').map(|(scheme, _)| scheme);
    scheme
        .is_some_and(|scheme| !["URI", "DNS"].contains(&scheme) && scheme.chars().all(is_in_scheme))
}

/// `None`: the text is not a distinguished name.
fn subject(mut text: &str) -> Option<String> {
    let (mut components, mut component) = (Vec::new(), Vec::new());
    loop {
        let (kind, rest) = text.split_once('=')?;
        let kind = Kind::parse(kind.trim_matches(' '))?;
        let (value, rest) = Value::parse(rest.trim_start_matches(' '))?;
        component.push(kind.with(&value));
        let mut rest = rest.trim_start_matches(' ').chars();
        let separator = rest.next();
        if separator != Some('+') {
            // The attributes of one component are a set.
            component.sort_unstable();
            components.push(std::mem::take(&mut component).join("+"));
        }
        match separator {
            None => return Some(components.join(",")),
            Some(',' | '+') => text = rest.as_str(),
            Some(_) => return None,
        }
    }
}

/// An attribute type.
struct Kind {
    oid: Cow<'static, str>,
    name: Option<&'static str>,
}

impl Kind {
    fn parse(text: &str) -> Option<Self> {
        let text = text.strip_prefix("OID.").unwrap_or(text);
        Self::listed(text).or_else(|| {
            let oid = if text.starts_with(|c: char| c.is_ascii_digit()) {
                ObjectIdentifier::new(text).ok()?
            } else {
                *DB.by_name(text)?
            };
            let dotted = oid.to_string();
            Self::listed(&dotted).or_else(|| {
                let name = DB.find_names_for_oid(oid).min_by_key(|name| name.len());
                // A few names stand for two types.
                let name = name.filter(|name| DB.by_name(name) == Some(&oid));
                Some(Self { oid: dotted.into(), name })
            })
        })
    }

    fn listed(text: &str) -> Option<Self> {
        let (oid, names) = ATTRIBUTES.iter().find(|(oid, names)| {
            *oid == text || names.iter().any(|name| name.eq_ignore_ascii_case(text))
        })?;
        Some(Self { oid: Cow::Borrowed(oid), name: Some(names[0]) })
    }

    /// The canonical text of an attribute of this type.
    fn with(&self, value: &Value<'_>) -> String {
        let text = match value {
            Value::Text(text) => text,
            Value::Other(hex) => return format!("{}=#{}", self.oid, hex.to_ascii_lowercase()),
        };
        let mut out = self.name.unwrap_or(&self.oid).to_ascii_uppercase() + "=";
        for (at, c) in text.char_indices() {
            match c {
                '#' if at == 0 => out.push_str("\\#"),
                ' ' if at == 0 || at + 1 == text.len() => out.push_str("\\ "),
                '"' | '+' | ',' | ';' | '<' | '>' | '\\' => out.extend(['\\', c]),
                _ if c.is_ascii_control() => {
                    write!(out, "\\{:02x}", u32::from(c)).expect("writing to a String");
                }
                _ => out.push(c),
            }
        }
        out
    }
}

/// An attribute value.
enum Value<'a> {
    Text(String),
    /// The hexadecimal DER encoding of a value that is not a string.
    Other(&'a str),
}

impl<'a> Value<'a> {
    /// Parses the value at the start of `text`, and returns the rest.
    fn parse(text: &'a str) -> Option<(Self, &'a str)> {
        if let Some(text) = text.strip_prefix('#') {
            let (hex, rest) = text.split_at(text.find([',', '+', ' ']).unwrap_or(text.len()));
            let der: Option<Vec<u8>> = hex.as_bytes().chunks(2).map(hex_byte).collect();
            return Some((der_string(&der?).map_or(Self::Other(hex), Self::Text), rest));
        }
        let (is_quoted, text) = text.strip_prefix('"').map_or((false, text), |text| (true, text));
        let ends: &[u8] = if is_quoted { b"\"" } else { b",+" };
        // `significant` excludes unescaped spaces at the end.
        let (bytes, mut value, mut significant, mut at) = (text.as_bytes(), Vec::new(), 0, 0);
        while let Some(&byte) = bytes.get(at).filter(|byte| !ends.contains(byte)) {
            let (decoded, length) = match byte {
                b'\\' => unescape(&bytes[at + 1..])?,
                _ => (byte, 1),
            };
            value.push(decoded);
            at += length;
            if is_quoted || byte != b' ' {
                significant = value.len();
            }
        }
        value.truncate(significant);
        let rest = if is_quoted { text[at..].strip_prefix('"')? } else { &text[at..] };
        Some((Self::Text(String::from_utf8(value).ok()?), rest))
    }
}

/// Decodes what follows a backslash. The length includes the backslash.
fn unescape(bytes: &[u8]) -> Option<(u8, usize)> {
    match bytes.first()? {
        special if b" \"#+,;<=>\\".contains(special) => Some((*special, 2)),
        _ => Some((hex_byte(bytes.get(..2)?)?, 3)),
    }
}

fn hex_byte(digits: &[u8]) -> Option<u8> {
    let [high, low] = *digits else { return None };
    u8::try_from(char::from(high).to_digit(16)? << 4 | char::from(low).to_digit(16)?).ok()
}

/// The text of a DER-encoded string of any type that subjects use.
fn der_string(der: &[u8]) -> Option<String> {
    let any = AnyRef::from_der(der).ok()?;
    let bytes = any.value();
    match any.tag() {
        Tag::Utf8String
        | Tag::PrintableString
        | Tag::Ia5String
        | Tag::NumericString
        | Tag::VisibleString => String::from_utf8(bytes.to_vec()).ok(),
        // OpenSSL reads and writes it as Latin-1.
        Tag::TeletexString => Some(bytes.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let (units, []) = bytes.as_chunks::<2>() else { return None };
            char::decode_utf16(units.iter().copied().map(u16::from_be_bytes))
                .collect::<Result<_, _>>()
                .ok()
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests;
