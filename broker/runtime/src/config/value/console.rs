//! The values of the setting `console`.

use super::{Kind, choices};

/// What the console may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConsoleLevel {
    /// As the address of the HTTP port suggests.
    Auto,
    Off,
    Overview,
    Read,
    Write,
    Admin,
}

choices!(
    ConsoleLevel,
    "ACCESS",
    Auto = "auto",
    Off = "off",
    Overview = "overview",
    Read = "read",
    Write = "write",
    Admin = "admin"
);
