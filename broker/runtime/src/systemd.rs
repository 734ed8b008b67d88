//! Tells systemd when this process is ready, what it is doing, and when it stops: the protocol of `sd_notify(3)`.

use std::{
    ffi::OsStr,
    fmt::Write as _,
    io,
    os::unix::{
        ffi::OsStrExt as _,
        net::{SocketAddr, UnixDatagram},
    },
    time::Duration,
};

use crate::{
    health::{Health, HealthState, Reason},
    platform,
};

/// The environment variable with the address of the supervisor's socket.
pub const ENVIRONMENT_SOCKET: &str = "NOTIFY_SOCKET";

/// The supervisor that has started this process and wants to hear from it.
#[derive(Debug)]
pub struct Supervisor {
    socket: tokio::net::UnixDatagram,
}

impl Supervisor {
    /// Connects to the socket that [`ENVIRONMENT_SOCKET`] names: a path, or an abstract name after an `@`. Needs a tokio
    /// runtime.
    pub fn connect(name: &OsStr) -> io::Result<Self> {
        let address = match name.as_bytes() {
            [b'@', name @ ..] => platform::abstract_socket_address(name)?,
            _ => SocketAddr::from_pathname(name)?,
        };
        let socket = UnixDatagram::unbound()?;
        socket.connect_addr(&address)?;
        socket.set_nonblocking(true)?;
        Ok(Self { socket: tokio::net::UnixDatagram::from_std(socket)? })
    }

    /// Reports every change of `health` until the broker stops. Then it asks the supervisor to wait for `stop_time` before
    /// it kills the process.
    pub async fn follow(self, health: Health, stop_time: Duration) {
        let mut states = health.changes();
        let (mut was_ready, mut said) = (false, String::new());
        loop {
            let state = states.borrow_and_update().clone();
            let message = message(&state, was_ready, stop_time);
            was_ready |= state.is_ready();
            if message != said {
                if let Err(error) = self.socket.send(message.as_bytes()).await {
                    tracing::warn!(%error, "cannot reach the supervisor at ${ENVIRONMENT_SOCKET}");
                    return;
                }
                said = message;
            }
            let is_stopping = state.reasons.contains_key(&Reason::Stopping);
            if is_stopping || states.changed().await.is_err() {
                return;
            }
        }
    }
}

/// One assignment a line. What operators read must therefore be one line.
fn message(state: &HealthState, was_ready: bool, stop_time: Duration) -> String {
    let status = match (state.blocking(), state.data_address) {
        (reasons, _) if !reasons.is_empty() => reasons.join("; "),
        (_, Some(address)) => format!("serving on {address}"),
        (_, None) => "serving".to_owned(),
    };
    let mut message = format!("STATUS={}", status.replace(char::is_control, " "));
    if state.reasons.contains_key(&Reason::Stopping) {
        let stop_time = stop_time.as_micros();
        write!(message, "\nSTOPPING=1\nEXTEND_TIMEOUT_USEC={stop_time}").ok();
    } else if state.is_ready() && !was_ready {
        message.push_str("\nREADY=1");
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_cannot_say_that_the_broker_is_ready() {
        let health = Health::starting();
        health.raise(Reason::Starting, "recovering `a\nREADY=1`");
        let message = message(&health.state(), false, Duration::ZERO);
        assert_eq!(message, "STATUS=starting: recovering `a READY=1`");
    }
}
