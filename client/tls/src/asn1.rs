//! Splits ASN.1 into its values. It accepts BER, which the `der` crate does not, because Bouncy
//! Castle writes PKCS12 files with indefinite lengths.

use x509_cert::der::asn1::ObjectIdentifier;

pub const INTEGER: u8 = 0x02;
pub const BIT_STRING: u8 = 0x03;
pub const OCTET_STRING: u8 = 0x04;
pub const SEQUENCE: u8 = 0x30;
/// The constructed value `[0]`.
pub const TAGGED: u8 = 0xa0;
const OID: u8 = 0x06;
const CONSTRUCTED: u8 = 0x20;
const DEPTH_MAX: u8 = 16;
const FIELDS_MAX: usize = 4096;

#[derive(Clone, Copy, Debug)]
pub struct Value<'a> {
    pub tag: u8,
    pub content: &'a [u8],
    /// With the tag and the length.
    pub whole: &'a [u8],
}

impl<'a> Value<'a> {
    /// The one value that `bytes` consists of.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        split(bytes, DEPTH_MAX).filter(|(_, rest)| rest.is_empty()).map(|(value, _)| value)
    }

    pub fn fields(self) -> Option<Vec<Self>> {
        if self.tag & CONSTRUCTED == 0 {
            return None;
        }
        let (mut fields, mut rest) = (Vec::new(), self.content);
        while !rest.is_empty() && fields.len() < FIELDS_MAX {
            let (field, after) = split(rest, DEPTH_MAX)?;
            fields.push(field);
            rest = after;
        }
        rest.is_empty().then_some(fields)
    }

    /// The first `N` fields.
    pub fn first<const N: usize>(self) -> Option<[Self; N]> {
        self.fields()?.first_chunk().copied()
    }

    /// The value inside an explicit tag.
    pub fn inner(self) -> Option<Self> {
        Self::parse(self.content)
    }

    /// The bytes of a string, which BER may cut into pieces.
    pub fn octets(self) -> Option<Vec<u8>> {
        self.octets_within(DEPTH_MAX)
    }

    fn octets_within(self, depth: u8) -> Option<Vec<u8>> {
        if self.tag & CONSTRUCTED == 0 {
            return Some(self.content.to_vec());
        }
        let depth = depth.checked_sub(1)?;
        let pieces = self.fields()?.into_iter().map(|piece| piece.octets_within(depth));
        Some(pieces.collect::<Option<Vec<_>>>()?.concat())
    }

    /// In dotted form.
    pub fn oid(self) -> Option<String> {
        let oid = ObjectIdentifier::from_bytes(self.content).ok();
        oid.filter(|_| self.tag == OID).map(|oid| oid.to_string())
    }

    pub fn number(self) -> Option<u32> {
        big_endian(self.content).filter(|_| self.tag == INTEGER)
    }
}

fn split(bytes: &[u8], depth: u8) -> Option<(Value<'_>, &[u8])> {
    let (&[tag, first], body) = bytes.split_first_chunk()?;
    let (content, rest) = match first {
        0..0x80 => body.split_at_checked(first.into())?,
        0x80 => {
            let mut rest = body;
            while !rest.starts_with(&[0, 0]) {
                rest = split(rest, depth.checked_sub(1)?)?.1;
            }
            (&body[..body.len() - rest.len()], &rest[2..])
        }
        _ => {
            let (length, body) = body.split_at_checked((first & 0x7f).into())?;
            body.split_at_checked(big_endian(length)? as usize)?
        }
    };
    Some((Value { tag, content, whole: &bytes[..bytes.len() - rest.len()] }, rest))
}

fn big_endian(bytes: &[u8]) -> Option<u32> {
    bytes.iter().try_fold(0_u32, |sum, byte| Some(sum.checked_mul(256)? + u32::from(*byte)))
}

/// A value in DER, of less than 256 bytes.
pub fn encode(tag: u8, content: &[u8]) -> Option<Vec<u8>> {
    let length = u8::try_from(content.len()).ok()?;
    let header: &[u8] = if length < 0x80 { &[tag, length] } else { &[tag, 0x81, length] };
    Some([header, content].concat())
}

/// The parts of an X.509 certificate of any version, as they are encoded.
#[derive(Debug)]
pub struct Parts<'a> {
    pub signed: &'a [u8],
    pub algorithm: &'a [u8],
    pub signature: &'a [u8],
    pub issuer: &'a [u8],
    pub subject: &'a [u8],
    /// `SubjectPublicKeyInfo`.
    pub key: Value<'a>,
}

impl<'a> Parts<'a> {
    pub fn of(certificate: &'a [u8]) -> Option<Self> {
        let [signed, algorithm, signature] = Value::parse(certificate)?.first()?;
        let fields = signed.fields()?;
        let has_version = fields.first()?.tag == TAGGED;
        let &[_, _, issuer, _, subject, key] = fields[has_version.into()..].first_chunk()?;
        Some(Self {
            signed: signed.whole,
            algorithm: algorithm.content,
            signature: signature.content.strip_prefix(&[0])?,
            issuer: issuer.whole,
            subject: subject.whole,
            key,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indefinite_lengths_and_pieces_are_read_up_to_a_depth() {
        let nested =
            |depth| [[0x24, 0x80].repeat(depth), vec![4, 1, 7, 4, 1, 8], [0, 0].repeat(depth)];
        let octets = |depth| Value::parse(&nested(depth).concat()).and_then(Value::octets);
        assert_eq!(octets(3), Some(vec![7, 8]));
        assert_eq!(octets(100_000), None);
    }
}
