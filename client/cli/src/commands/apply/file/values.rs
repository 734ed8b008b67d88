//! The values in a file: how each is read, written and described to editors.

use std::{borrow::Cow, fmt, path::Path, sync::Arc};

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use serde_saphyr::Spanned;
use tidemark_formats::units;
use tidemark_protocol::messages::{
    Compatibility, Operation, Pattern, Permission, RegistryMode, ResourceKind, SchemaType,
};

use crate::{exit::CliError, format::quantity};

/// A line of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) file: Arc<Path>,
    pub(crate) line: u64,
}

impl Origin {
    pub(crate) fn error(&self, why: impl fmt::Display) -> CliError {
        CliError::usage(format!("{self}: {why}"))
    }

    /// Resolves a path that the file names.
    pub(crate) fn beside(&self, path: &Path) -> std::path::PathBuf {
        self.file.parent().unwrap_or(Path::new("")).join(path)
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}:{}", self.file.display(), self.line)
    }
}

/// A value with the line on which it begins.
#[derive(Debug, Default, Serialize)]
#[serde(transparent)]
pub(crate) struct Located<T> {
    pub(crate) value: T,
    #[serde(skip)]
    pub(crate) line: u64,
}

impl<T: JsonSchema> JsonSchema for Located<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        Option::<T>::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        Option::<T>::json_schema(generator)
    }
}

impl<T> From<T> for Located<T> {
    fn from(value: T) -> Self {
        Self { value, line: 0 }
    }
}

/// A key without a value stands for the default.
impl<'de, T: Default + Deserialize<'de>> Deserialize<'de> for Located<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let Spanned { value, defined, .. } = Spanned::<Option<T>>::deserialize(from)?;
        Ok(Self { value: value.unwrap_or_default(), line: defined.line() })
    }
}

/// A setting's value as it is written, whether YAML takes it for text, a number or a switch.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("type" = ["string", "number", "boolean"]))]
pub(crate) struct Scalar(pub(crate) String);

/// A number of bytes, such as `5MiB`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "Scalar", into = "Scalar")]
pub(crate) struct Size(pub(crate) u64);

impl TryFrom<Scalar> for Size {
    type Error = String;

    fn try_from(Scalar(text): Scalar) -> Result<Self, String> {
        quantity::parse_bytes(&text).map(Self)
    }
}

impl From<Size> for Scalar {
    fn from(Size(bytes): Size) -> Self {
        Self(units::size(bytes))
    }
}

/// An enum that files name by a word.
pub(crate) trait Word: Copy + 'static {
    const KIND: &'static str;
    const VALUES: &'static [Self];
    fn word(self) -> String;
}

macro_rules! words {
    ($($kind:ident: $values:expr, $word:expr;)+) => {$(
        impl Word for $kind {
            const KIND: &'static str = stringify!($kind);
            const VALUES: &'static [Self] = $values;

            fn word(self) -> String {
                $word(self).to_ascii_lowercase()
            }
        }
    )+};
}

words! {
    Compatibility: Self::ALL, Self::name;
    RegistryMode: Self::ALL, Self::name;
    SchemaType: Self::ALL, Self::name;
    Operation: &Self::ALL, Self::name;
    ResourceKind: &Self::ALL, Self::name;
    Permission: &[Self::Allow, Self::Deny], |value| format!("{value:?}");
    Pattern: &[Self::Literal, Self::Prefixed], |value| format!("{value:?}");
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Named<T>(pub(crate) T);

fn all_words<T: Word>() -> Vec<String> {
    T::VALUES.iter().map(|value| value.word()).collect()
}

impl<T: Word> Serialize for Named<T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.0.word().serialize(to)
    }
}

impl<'de, T: Word> Deserialize<'de> for Named<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        let found = T::VALUES.iter().find(|value| value.word().eq_ignore_ascii_case(&text));
        let unknown =
            || D::Error::custom(format!("`{text}` is not one of {}", all_words::<T>().join(", ")));
        found.copied().map(Self).ok_or_else(unknown)
    }
}

impl<T: Word> JsonSchema for Named<T> {
    fn schema_name() -> Cow<'static, str> {
        T::KIND.into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "enum": all_words::<T>() })
    }
}
