//! The Rust programs that the user docs of release 0.5.0 show. They must keep compiling, so never
//! adapt them to a change of the API. The one exception is `FakeBroker`, which has left the crate.
//!
//! `manual` and `rustdoc` have the snippets of the manual and of the API reference. The other modules
//! are exact copies of that release's `client/examples/`.

#![allow(
    unused,
    unfulfilled_lint_expectations,
    clippy::all,
    clippy::pedantic,
    clippy::print_stdout,
    reason = "most of this code is only compiled, and it cannot follow new lints"
)]

mod login;
mod manual;
mod produce_consume;
mod read_process_write;
mod rustdoc;
mod worker_pool;
