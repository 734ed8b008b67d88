//! The reasons for which a connection ends.

use std::io;

use crate::limits::{LOGIN_STEP_TIMEOUT, LOGIN_TIMEOUT};

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub enum Closed {
    #[error("the peer closed it")]
    ByPeer,
    #[error("the broker is stopping")]
    Stopping,
    #[error("the broker is cut off from its cluster")]
    CutOff,
    #[error("{0}")]
    BadFrame(String),
    #[error("the peer is not reading its responses")]
    NeverReads,
    #[error("idle")]
    Idle,
    #[error(
        "the client did not authenticate in time ({LOGIN_STEP_TIMEOUT:?} for each step, {LOGIN_TIMEOUT:?} in all), and no ACL allows \
         anonymous access"
    )]
    Unauthenticated,
    #[error("the node is starting, and does not have the cluster's metadata yet")]
    Starting,
    #[error("authentication failed")]
    LoginRefused,
    #[error("evicted an unauthenticated client at the connection limit")]
    Evicted,
    #[error("the password of the client's user has changed")]
    Lapsed,
    #[error(
        "the client sends its request too slowly while others wait for memory; see `memory_bytes`"
    )]
    SlowRequest,
    #[error(
        "the client reads its responses too slowly while others wait for memory; see `memory_bytes`"
    )]
    SlowResponse,
    #[error("the client's request has waited too long for memory; see `memory_bytes`")]
    NoMemory,
    #[error("{0}")]
    Io(#[from] io::Error),
}
