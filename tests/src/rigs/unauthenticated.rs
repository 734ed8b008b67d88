//! A secured broker that must keep serving its users while other connections never log in.

use std::{
    io::{Read, Write},
    net::TcpStream,
    sync::Arc,
};

use anyhow::{Result, ensure};
use rustls::{ClientConnection, StreamOwned};
use tempfile::TempDir;
use tidemark_client::{Client, ProducerRecord};

use super::{
    memory::{peak_bytes, resident_bytes},
    users::{PASSWORD, TOPIC, log_in, with_users},
};
use crate::process::Broker;

pub const CONNECTIONS_MAX: u64 = 1_000;

/// A secured broker, and a client that authenticated before the others connect.
#[derive(Debug)]
pub struct Fixture {
    pub broker: Broker,
    pub earlier: Client,
    pub resident_bytes: u64,
    pub dir: TempDir,
}

impl Fixture {
    pub async fn start() -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let (broker, _root) = with_users(&dir, &["shop"]).await?;
        let broker =
            broker.kill()?.flag("max-connections", &CONNECTIONS_MAX.to_string()).start()?;
        let earlier = log_in(&broker, "shop", PASSWORD).await?;
        earlier.send(ProducerRecord::to(TOPIC).value("before")).await?;
        Ok(Self { resident_bytes: resident_bytes(&broker)?, broker, earlier, dir })
    }

    pub async fn check(&self, grown_bytes_max: u64) -> Result<()> {
        for client in [&self.earlier, &log_in(&self.broker, "shop", PASSWORD).await?] {
            client.send(ProducerRecord::to(TOPIC).value("after")).await?;
        }
        let grown = peak_bytes(&self.broker)?.saturating_sub(self.resident_bytes);
        ensure!(grown < grown_bytes_max, "unauthenticated clients cost {} MiB", grown >> 20);
        Ok(())
    }

    pub fn connect(&self) -> Result<TcpStream> {
        let stream = TcpStream::connect(self.broker.address())?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    pub fn encrypted<S: Read + Write>(
        &self,
        stream: S,
    ) -> Result<StreamOwned<ClientConnection, S>> {
        let authority = std::fs::read(self.dir.path().join("secure/cluster.pem"))?;
        let config = Arc::new(tidemark_tls::client_config(&authority)?);
        Ok(StreamOwned::new(ClientConnection::new(config, "localhost".try_into()?)?, stream))
    }
}
