//! Protobuf: `protox` and `prost-reflect` parse and resolve a file, and the rest works on a table
//! of its messages.
//!
//! Records do not go through `DynamicMessage`, which allocates for every field without a bound.

mod builtin;
mod compare;
mod decode;
mod encode;
mod guard;
mod indexes;
mod lenient;
mod load;
mod options;
mod print;
mod table;
mod validate;

use std::collections::BTreeMap;

use base64::Engine;

pub use self::indexes::with_map_entries_last;
use self::table::{Message, MessageId, Table};
use crate::{
    SchemaError,
    error::{invalid_data, unsupported},
    scalar::BASE64,
};

pub(crate) struct Protobuf {
    pub(crate) normalized_text: String,
    descriptor: Vec<u8>,
    package: String,
    table: Table,
    /// The top-level messages, in the order that message indexes count them.
    roots: Vec<MessageId>,
    by_name: BTreeMap<String, MessageId>,
    /// Of the text in [`print::Style::Loose`].
    pub(crate) loose_digest: [u8; 32],
    counting: Counting,
    /// Whether custom options or imports were skipped.
    is_partial: bool,
}

/// What the form in which a schema was given says about its writers' message [`indexes`].
#[derive(Clone, Copy, PartialEq)]
enum Counting {
    /// No map precedes a nested message.
    Immaterial,
    /// They count map entries: it is a descriptor, or has placeholders.
    Entries,
    /// It declares its entries, as Java prints a descriptor. Java counts them unless it normalizes.
    DeclaredEntries,
    /// It has `map<K, V>`, which every kind of writer may use.
    Unknown,
}

impl Protobuf {
    /// Whether its indexes would change in the normalized text, which has no placeholders.
    pub(crate) fn needs_placeholders(&self) -> bool {
        self.counting == Counting::Entries
    }

    pub(crate) fn has_ambiguous_indexes(&self) -> bool {
        self.counting == Counting::Unknown
    }

    /// See [`crate::Schema::matches`].
    pub(crate) fn matches(&self, stored: &Self, is_look_up: bool) -> bool {
        let both = [self, stored];
        let may_skip = |it: &&Self| matches!(it.counting, Counting::Immaterial | Counting::Unknown);
        self.loose_digest == stored.loose_digest
            && if is_look_up {
                self.has_indexes_of(stored) || both.iter().all(may_skip)
            } else {
                self.has_indexes_of(stored) && !both.iter().any(|it| it.is_partial)
            }
    }

    pub(crate) fn serialized(&self) -> String {
        BASE64.encode(&self.descriptor)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.normalized_text.capacity() + self.descriptor.capacity() + self.table.memory_bytes()
    }

    pub(crate) fn decoded_field_names(&self) -> Vec<&str> {
        let fields = self.find_message(None).into_iter().flat_map(|message| &message.fields);
        fields.map(|field| field.name.as_str()).collect()
    }

    pub(crate) fn can_validate(&self) -> Result<(), SchemaError> {
        self.find_message(None).map(drop)
    }

    /// A message of this file by its full name or the end of it, or else the first.
    fn find_message(&self, name: Option<&str>) -> Result<&Message, SchemaError> {
        let Some(name) = name.map(|name| name.trim_start_matches('.')) else {
            let first = self.roots.first().map(|id| &self.table.messages[*id]);
            return first.ok_or_else(|| unsupported!("the schema defines no message; add one"));
        };
        let own = self.table.messages.iter().filter(|message| !message.indexes.is_empty());
        let (in_package, ending) = (format!("{}.{name}", self.package), format!(".{name}"));
        if let Some(exact) = own.clone().find(|it| it.name == name || it.name == in_package) {
            return Ok(exact);
        }
        let mut matches = own.filter(|message| message.name.ends_with(&ending));
        match (matches.next(), matches.next()) {
            (Some(message), None) => Ok(message),
            (None, _) => Err(invalid_data!("the schema defines no message `{name}`")),
            _ => Err(invalid_data!("several messages are named `{name}`; give the full name")),
        }
    }
}
