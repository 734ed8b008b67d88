//! Renders record bytes for display: as text if they are UTF-8, otherwise as hexadecimal, truncated
//! to the requested length.

use std::fmt::Write as _;

use serde::Serialize;
use tidemark_formats::schemas::Decoded;

/// Most bytes to show of one key, value or header.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Extent {
    pub(crate) text_bytes: usize,
    /// Of what is no text.
    pub(crate) hex_bytes: usize,
}

/// A key, a value or a header's value.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct TextView {
    /// `None`: it is not UTF-8, and `hex` has its bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hex: Option<String>,
    /// Bytes of the whole.
    size: usize,
    /// Whether there is more than is shown.
    is_cut: bool,
    /// The schema by which `text` was decoded.
    #[serde(skip_serializing_if = "Option::is_none")]
    schema_id: Option<u32>,
    /// Why it was not decoded, although it seems to name a schema.
    #[serde(skip_serializing_if = "Option::is_none")]
    undecoded: Option<String>,
    /// Why the decoded text may be wrong.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

impl TextView {
    pub(crate) fn new(bytes: &[u8], extent: Extent) -> Self {
        let shown = &bytes[..bytes.len().min(extent.text_bytes)];
        let valid = match std::str::from_utf8(shown) {
            Ok(text) => Some(text),
            // A character that the cut went through.
            Err(error) if error.error_len().is_none() && shown.len() < bytes.len() => {
                std::str::from_utf8(&shown[..error.valid_up_to()]).ok()
            }
            Err(_) => None,
        };
        let (text, hex, shown) = if let Some(text) = valid {
            (Some(text.to_owned()), None, text.len())
        } else {
            let shown = &shown[..shown.len().min(extent.hex_bytes)];
            (None, Some(hex(shown)), shown.len())
        };
        let is_cut = shown < bytes.len();
        Self {
            text,
            hex,
            size: bytes.len(),
            is_cut,
            schema_id: None,
            undecoded: None,
            warning: None,
        }
    }

    /// Shows the JSON that `bytes` were decoded to, if they were.
    pub(crate) fn decoded(bytes: &[u8], decoded: &Decoded, extent: Extent) -> Self {
        match decoded {
            Decoded::Json { schema_id, json } | Decoded::Ambiguous { schema_id, json, .. } => {
                let warning = decoded.warning().map(str::to_owned);
                Self { schema_id: Some(*schema_id), warning, ..Self::new(json.as_bytes(), extent) }
            }
            Decoded::Failed(reason) => {
                Self { undecoded: Some(reason.clone()), ..Self::new(bytes, extent) }
            }
            Decoded::Plain => Self::new(bytes, extent),
        }
    }

    /// Bytes of memory for what it shows.
    pub(crate) fn shown_bytes(&self) -> usize {
        self.text.as_ref().or(self.hex.as_ref()).map_or(0, String::len)
    }

    pub(crate) fn is_cut(&self) -> bool {
        self.is_cut
    }
}

fn hex(bytes: &[u8]) -> String {
    let mut digits = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        // Writing to a string cannot fail.
        write!(digits, "{byte:02x}").ok();
    }
    digits
}

/// What a record must contain to be found.
#[derive(Debug)]
pub(crate) struct Needle {
    text: Vec<u8>,
    /// Text with capitals is meant as it is written; other text matches either case.
    is_exact: bool,
    lowered: Vec<u8>,
}

impl Needle {
    pub(crate) fn new(text: &str) -> Self {
        let is_exact = text.to_lowercase() != text;
        Self { text: text.as_bytes().to_vec(), is_exact, lowered: Vec::new() }
    }

    pub(crate) fn is_in(&mut self, bytes: &[u8]) -> bool {
        if self.is_exact {
            return memchr::memmem::find(bytes, &self.text).is_some();
        }
        self.lowered.clear();
        if bytes.is_ascii() {
            self.lowered.extend(bytes.iter().map(u8::to_ascii_lowercase));
        } else {
            self.lowered.extend(String::from_utf8_lossy(bytes).to_lowercase().as_bytes());
        }
        memchr::memmem::find(&self.lowered, &self.text).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(bytes: &[u8], text_bytes: usize) -> TextView {
        TextView::new(bytes, Extent { text_bytes, hex_bytes: 1_000 })
    }

    #[test]
    fn text_stays_text_and_is_cut_between_characters() {
        let whole = view("Grüße".as_bytes(), 100);
        assert_eq!((whole.text.as_deref(), whole.size, whole.is_cut), (Some("Grüße"), 7, false));
        let cut = view("Grüße".as_bytes(), 3);
        assert_eq!((cut.text.as_deref(), cut.size, cut.is_cut), (Some("Gr"), 7, true));
    }

    #[test]
    fn other_bytes_are_digits() {
        let bytes = view(&[0xff, 0, 0x1b], 100);
        assert_eq!((bytes.text, bytes.hex.as_deref()), (None, Some("ff001b")));
        assert!(view(&[0xff; 2000], 4000).is_cut);
        // Half a character at the end of the whole is no text.
        assert_eq!(view(&"ü".as_bytes()[..1], 100).hex.as_deref(), Some("c3"));
    }

    #[test]
    fn small_letters_find_capitals_but_not_the_other_way_round() {
        assert!(Needle::new("error").is_in(b"an ERROR"));
        assert!(Needle::new("äpfel").is_in(&[b"\xff", "ÄPFEL".as_bytes()].concat()));
        assert!(!Needle::new("Error").is_in(b"an ERROR"));
        assert!(Needle::new("ERROR").is_in(b"an ERROR"));
    }
}
