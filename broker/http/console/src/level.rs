//! The levels of the setting `console`. Each includes those before it.

/// What the console lets its users do, as far as their ACLs allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// There is no console.
    Off,
    /// It shows topics, groups, brokers and schemas, but no records.
    Overview,
    /// It shows records, too.
    Read,
    /// It also writes records and sets offsets of groups.
    Write,
    /// It also creates, changes and deletes topics.
    Admin,
}

impl Level {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Overview => "overview",
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
        }
    }
}
