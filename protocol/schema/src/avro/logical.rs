//! Avro's logical types as readable strings, and back.

use super::Kind;
use crate::{
    SchemaError,
    error::invalid_data,
    json::{Json, put},
    scalar::{self, NANOS_PER_SECOND},
    wire,
};

const NANOS_PER_DAY: i128 = 86_400 * NANOS_PER_SECOND;
/// Converting between bases takes quadratic time.
const PRECISION_MAX: usize = 1000;
const DECIMAL_BYTES_MAX: usize = 512;

#[derive(Clone, Copy)]
pub(super) enum Logical {
    /// A count of `unit` nanoseconds.
    Temporal {
        form: Form,
        unit: i128,
    },
    Decimal {
        precision: usize,
        scale: usize,
    },
    /// On a `fixed` of 16 bytes. On a string it needs no conversion.
    Uuid,
}

#[derive(Clone, Copy)]
pub(super) enum Form {
    Date,
    Time,
    Instant,
    Local,
}

impl Logical {
    /// As the specification demands, an unknown or invalid logical type is ignored.
    pub(super) fn of(kind: &Kind, json: &Json) -> Option<Self> {
        let (form, unit) = match (json.get("logicalType")?.as_str()?, kind) {
            ("date", Kind::Int) => (Form::Date, NANOS_PER_DAY),
            ("time-millis", Kind::Int) => (Form::Time, 1_000_000),
            ("time-micros", Kind::Long) => (Form::Time, 1000),
            ("timestamp-millis", Kind::Long) => (Form::Instant, 1_000_000),
            ("timestamp-micros", Kind::Long) => (Form::Instant, 1000),
            ("timestamp-nanos", Kind::Long) => (Form::Instant, 1),
            ("local-timestamp-millis", Kind::Long) => (Form::Local, 1_000_000),
            ("local-timestamp-micros", Kind::Long) => (Form::Local, 1000),
            ("local-timestamp-nanos", Kind::Long) => (Form::Local, 1),
            ("uuid", Kind::Fixed(16)) => return Some(Self::Uuid),
            ("decimal", Kind::Bytes | Kind::Fixed(1..=DECIMAL_BYTES_MAX)) => {
                let number = |json| scalar::integer::<usize>(json, "a count").ok();
                let precision = number(json.get("precision")?)?;
                let scale = json.get("scale").map_or(Some(0), number)?;
                let is_valid = (1..=PRECISION_MAX).contains(&precision) && scale <= precision;
                return is_valid.then_some(Self::Decimal { precision, scale });
            }
            _ => return None,
        };
        Some(Self::Temporal { form, unit })
    }

    /// `None` for a count outside the calendar or the day, which is shown as a number.
    pub(super) fn format_count(self, count: i64) -> Option<String> {
        let Self::Temporal { form, unit } = self else { return None };
        let nanos = i128::from(count) * unit;
        let local = scalar::datetime(nanos)?;
        match form {
            Form::Date => Some(local.date().to_string()),
            Form::Time => (0..NANOS_PER_DAY).contains(&nanos).then(|| local.time().to_string()),
            Form::Instant => Some(format!("{local}Z")),
            Form::Local => Some(local.to_string()),
        }
    }

    pub(super) fn parse_count(self, value: &Json) -> Result<i64, SchemaError> {
        let (Self::Temporal { form, unit }, Json::String(text)) = (self, value) else {
            return scalar::integer(value, "a date or time as a string, or a whole number");
        };
        let (instant, example) = match form {
            Form::Date => (format!("{text}T00:00:00Z"), "2026-01-31"),
            Form::Time => (format!("1970-01-01T{text}Z"), "12:30:00"),
            Form::Instant => (text.clone(), "2026-01-31T12:30:00Z"),
            Form::Local => (format!("{text}Z"), "2026-01-31T12:30:00"),
        };
        let nanos = scalar::parse_instant(&instant);
        let nanos =
            nanos.ok_or_else(|| value.mismatch(format_args!("a value like \"{example}\"")))?;
        let count = i64::try_from(nanos / unit).ok().filter(|_| nanos % unit == 0);
        count.ok_or_else(|| invalid_data!("{value} is too precise or too distant for its type"))
    }

    pub(super) fn check_bytes(self, bytes: &[u8]) -> Result<(), SchemaError> {
        if matches!(self, Self::Decimal { .. }) && bytes.len() > DECIMAL_BYTES_MAX {
            return Err(invalid_data!("a decimal of {} bytes exceeds its precision", bytes.len()));
        }
        Ok(())
    }

    pub(super) fn format_bytes(self, bytes: &[u8]) -> Option<String> {
        match self {
            Self::Decimal { scale, .. } => Some(format_decimal(bytes, scale)),
            Self::Uuid => bytes.try_into().ok().map(wire::format_guid),
            Self::Temporal { .. } => None,
        }
    }

    /// `size` is that of a `fixed`.
    pub(super) fn parse_bytes(
        self,
        value: &Json,
        size: Option<usize>,
    ) -> Result<Vec<u8>, SchemaError> {
        let Self::Decimal { precision, scale } = self else {
            let uuid = value.as_str().and_then(wire::parse_guid);
            return uuid.map(Vec::from).ok_or_else(|| value.mismatch("a UUID"));
        };
        let bytes = match value {
            Json::Number(text) | Json::String(text) => parse_decimal(text, precision, scale),
            _ => None,
        };
        let mut bytes = bytes.ok_or_else(|| {
            value.mismatch(format_args!("a decimal of {precision} digits, {scale} after the point"))
        })?;
        let padding = size.unwrap_or(0).saturating_sub(bytes.len());
        let sign = if is_negative(&bytes) { 0xff } else { 0 };
        bytes.splice(..0, std::iter::repeat_n(sign, padding));
        Ok(bytes)
    }
}

fn is_negative(bytes: &[u8]) -> bool {
    bytes.first().is_some_and(|first| *first >= 0x80)
}

/// Of a big-endian number in two's complement.
fn negate(bytes: &mut [u8]) {
    let mut carry = true;
    for byte in bytes.iter_mut().rev() {
        (*byte, carry) = (!*byte).overflowing_add(u8::from(carry));
    }
}

fn format_decimal(bytes: &[u8], scale: usize) -> String {
    const LIMB: u64 = 10_u64.pow(16);
    let mut magnitude = bytes.to_vec();
    if is_negative(bytes) {
        negate(&mut magnitude);
    }
    let mut limbs = Vec::new();
    for byte in magnitude {
        let mut carry = u64::from(byte);
        for limb in &mut limbs {
            let sum = *limb * 256 + carry;
            (*limb, carry) = (sum % LIMB, sum / LIMB);
        }
        limbs.extend((carry > 0).then_some(carry));
    }
    let mut digits = String::new();
    for limb in limbs.iter().rev() {
        put!(digits, "{limb:016}");
    }
    let mut text = format!("{:0>1$}", digits.trim_start_matches('0'), scale + 1);
    if scale > 0 {
        text.insert(text.len() - scale, '.');
    }
    if is_negative(bytes) {
        text.insert(0, '-');
    }
    text
}

/// The shortest two's complement of the unscaled value. It never rounds.
fn parse_decimal(text: &str, precision: usize, scale: usize) -> Option<Vec<u8>> {
    let (number, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let unsigned = number.strip_prefix('-').unwrap_or(number);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let digits = format!("{whole}{fraction}");
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let exponent = isize::from(exponent.parse::<i16>().ok()?);
    let significant = digits.trim_matches('0');
    if significant.is_empty() {
        return Some(vec![0]);
    }
    let trailing = digits.len() - digits.trim_end_matches('0').len();
    let zeros = (trailing + scale).checked_add_signed(exponent)?.checked_sub(fraction.len())?;
    let length = significant.len() + zeros;
    if length > precision {
        return None;
    }
    let mut bytes = vec![0; length / 2 + 2];
    for digit in significant.bytes().chain(std::iter::repeat_n(b'0', zeros)) {
        let mut carry = digit - b'0';
        for byte in bytes.iter_mut().rev() {
            [carry, *byte] = (u16::from(*byte) * 10 + u16::from(carry)).to_be_bytes();
        }
    }
    if number.starts_with('-') {
        negate(&mut bytes);
    }
    let redundant =
        bytes.windows(2).take_while(|pair| matches!(pair, [0, 0..0x80] | [0xff, 0x80..=0xff]));
    Some(bytes[redundant.count()..].to_vec())
}
