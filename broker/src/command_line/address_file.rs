//! `--advertised-address-file`: a container learns its mapped port only after it has started.

use std::{io::ErrorKind, net::SocketAddr, num::NonZeroU16, path::Path, time::Duration};

use anyhow::{Context as _, Result, anyhow, ensure};
use tidemark_runtime::config::{
    NodeConfig,
    value::{Address, Kind as _},
};
use tokio::time::sleep;

use super::complain;

/// File system events do not reach every container, so the file is polled.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// A host name has at most 253 bytes.
const LINE_BYTES_MAX: usize = 512;

/// The configuration with the address in `file`, as soon as that has a complete line.
pub(super) async fn apply(config: NodeConfig, file: Option<&Path>) -> Result<NodeConfig> {
    let Some(file) = file else { return Ok(config) };
    let unusable = || format!("cannot use the advertised address in {}", file.display());
    let mut address = first_line(file).with_context(unusable)?;
    if address.is_none() {
        let file = file.display();
        complain(&format!("waiting until {file} has the advertised HOST:PORT and a newline"));
    }
    loop {
        if let Some(address) = address {
            return config.with_flag("advertised_address", address).with_context(unusable);
        }
        sleep(CHECK_INTERVAL).await;
        address = first_line(file).with_context(unusable)?;
    }
}

/// `None` while the file is missing, or its writer has not finished the line.
fn first_line(file: &Path) -> Result<Option<String>> {
    let text = match tidemark_text::read(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read?,
    };
    let Some((line, _)) = text.split_once('\n') else {
        ensure!(text.len() < LINE_BYTES_MAX, "its first line is too long to be HOST:PORT");
        return Ok(None);
    };
    let address = line.trim();
    ensure!(!address.is_empty(), "its first line is empty; write HOST:PORT there");
    let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<NonZeroU16>().ok());
    ensure!(
        port.is_some(),
        "{address:?} has no port that clients can connect to; write HOST:PORT there"
    );
    ensure!(
        !address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_unspecified()),
        "{address:?} is a wildcard address; write the host that clients connect to, such as localhost"
    );
    Address::parse(address).map(Some).map_err(|why| anyhow!("the address {why}"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_a_complete_line_is_an_address() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("address");
        assert_eq!(first_line(&file).unwrap(), None);
        let read = |text: &str| {
            fs::write(&file, text).unwrap();
            first_line(&file).map_err(|error| error.to_string())
        };
        assert_eq!(read("localhost:327"), Ok(None));
        assert_eq!(read("\u{feff}localhost:32768\r\n"), Ok(Some("localhost:32768".to_owned())));
        assert!(read("\n").unwrap_err().contains("empty"));
        for address in ["localhost\n", "localhost:0\n", "localhost:null\n"] {
            assert!(read(address).unwrap_err().contains("has no port"), "{address}");
        }
        for address in ["0.0.0.0:32768\n", "[::]:32768\n"] {
            assert!(read(address).unwrap_err().contains("wildcard"), "{address}");
        }
        for address in [":9092\n", "http://localhost:9092\n", "my host:9092\n"] {
            assert!(read(address).unwrap_err().starts_with("the address must be"), "{address}");
        }
        assert!(read(&"x".repeat(1000)).unwrap_err().contains("too long"));
    }
}
