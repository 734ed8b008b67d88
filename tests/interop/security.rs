//! TLS, authentication and ACLs with other clients and with certificates of OpenSSL.

mod certificate_errors;
mod certificates;
mod nodes;
mod rotation;
mod sasl;
mod secured_cluster;
mod tokens;
mod unauthenticated;
