//! Explains why a port could not be opened, and suggests a fix.

use std::io;

use crate::config::settings::flag_name;

/// This process cannot listen on the address that a setting names.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address} (setting `{setting}`): {}", advice(.setting, .cause))]
pub struct ListenError {
    pub setting: &'static str,
    pub address: String,
    // Not named `source`, which would print it twice: the message contains it.
    pub cause: io::Error,
}

impl ListenError {
    /// `setting`: the name of the setting that holds the address.
    pub fn new(setting: &'static str, address: &str, cause: io::Error) -> Self {
        Self { setting, address: address.to_owned(), cause }
    }
}

fn advice(setting: &str, error: &io::Error) -> String {
    let flag = flag_name(setting);
    match error.kind() {
        io::ErrorKind::AddrInUse => format!(
            "the address is in use, perhaps by another tidemarkd; stop that process, or choose \
             another port with --{flag} HOST:PORT"
        ),
        io::ErrorKind::AddrNotAvailable => {
            format!("this machine has no such address; choose a local one with --{flag} HOST:PORT")
        }
        io::ErrorKind::PermissionDenied => format!(
            "permission denied; ports below 1024 need CAP_NET_BIND_SERVICE, so choose another \
             with --{flag} HOST:PORT"
        ),
        _ => format!("{error}; check --{flag} HOST:PORT"),
    }
}
