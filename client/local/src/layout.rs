//! The ports, directories and roles of the nodes.

use std::{
    io,
    net::Ipv4Addr,
    path::{Path, PathBuf},
};

use tokio::net::TcpSocket;

/// Most controllers: with more of them every decision takes longer.
const CONTROLLERS_MAX: usize = 5;

/// Ports that are kept free for nodes, also while a node is down.
#[derive(Debug)]
pub struct Ports {
    pub numbers: Vec<u16>,
    /// Bound and not listening: a node can listen on the port, but the system assigns it to no
    /// other socket.
    _sockets: Vec<TcpSocket>,
}

impl Ports {
    /// Reserves `count` ports from `first` on, or any free ones if `first` is 0.
    pub fn reserve(first: u16, count: u16) -> io::Result<Self> {
        Self::reserve_each(
            (0..count).map(|at| if first == 0 { 0 } else { first.saturating_add(at) }),
        )
    }

    /// Reserves these ports, and any free one for each 0.
    pub(crate) fn reserve_each(ports: impl Iterator<Item = u16>) -> io::Result<Self> {
        let reserve = |port: u16| -> io::Result<_> {
            let socket = TcpSocket::new_v4()?;
            socket.set_reuseaddr(true)?;
            socket.bind((Ipv4Addr::LOCALHOST, port).into())?;
            Ok((socket.local_addr()?.port(), socket))
        };
        let reserved = ports.map(|port| {
            reserve(port).map_err(|error| {
                io::Error::new(error.kind(), format!("cannot listen on port {port}: {error}"))
            })
        });
        let (numbers, mut sockets): (_, Vec<_>) = reserved.collect::<io::Result<_>>()?;
        if cfg!(any(not(target_os = "linux"), feature = "portable")) {
            // On BSD systems, `SO_REUSEADDR` does not let a second socket bind the same address.
            sockets.clear();
        }
        Ok(Self { numbers, _sockets: sockets })
    }
}

/// The configuration of a node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    pub id: u16,
    /// The value of `listen`.
    pub address: String,
    /// The value of `http_listen`.
    pub http_address: String,
    pub data_dir: PathBuf,
    controllers: Option<String>,
    other_settings: Vec<(String, String)>,
}

impl NodeConfig {
    /// The configuration of one node for each port. A single node needs no list of controllers.
    pub fn cluster(
        dir: &Path,
        ports: &[u16],
        http_ports: &[u16],
        settings: &[(String, String)],
    ) -> Vec<Self> {
        Self::cluster_from(1, dir, ports, http_ports, settings)
    }

    /// Like [`Self::cluster`], with the ids from `first_id` on.
    pub(crate) fn cluster_from(
        first_id: u16,
        dir: &Path,
        ports: &[u16],
        http_ports: &[u16],
        settings: &[(String, String)],
    ) -> Vec<Self> {
        let numbered = || (first_id..).zip(ports);
        let count = Self::controller_count(ports.len());
        let controllers: Vec<_> =
            numbered().take(count).map(|(id, port)| format!("{id}@127.0.0.1:{port}")).collect();
        let controllers = (ports.len() > 1).then(|| controllers.join(","));
        let role = |id: u16| {
            (usize::from(id - first_id) >= count).then(|| ("roles".to_owned(), "broker".to_owned()))
        };
        numbered()
            .zip(http_ports)
            .map(|((id, port), http_port)| Self {
                id,
                address: format!("127.0.0.1:{port}"),
                http_address: format!("127.0.0.1:{http_port}"),
                data_dir: dir.join(format!("node-{id}")),
                controllers: controllers.clone(),
                other_settings: role(id).into_iter().chain(settings.iter().cloned()).collect(),
            })
            .collect()
    }

    /// How many of the first nodes are controllers. The number is odd, because an even one survives
    /// no more failures than one less.
    pub(crate) fn controller_count(nodes: usize) -> usize {
        (nodes - (nodes + 1) % 2).min(CONTROLLERS_MAX)
    }

    /// The names and values of all settings. Of two with one name, the later one counts.
    pub(crate) fn settings(&self) -> Vec<(String, String)> {
        let mut settings = vec![
            ("node_id".to_owned(), self.id.to_string()),
            ("listen".to_owned(), self.address.clone()),
            ("http_listen".to_owned(), self.http_address.clone()),
            ("data_dir".to_owned(), self.data_dir.display().to_string()),
        ];
        settings.extend(self.controllers.clone().map(|all| ("controllers".to_owned(), all)));
        settings.extend(self.other_settings.iter().cloned());
        settings
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    fn nodes(count: u16) -> Vec<NodeConfig> {
        let ports: Vec<u16> = (9092..9092 + count).collect();
        let http: Vec<u16> = (9644..9644 + count).collect();
        NodeConfig::cluster(Path::new("/data"), &ports, &http, &[])
    }

    #[test]
    fn nodes_know_all_controllers_and_a_single_node_none() {
        let three = nodes(3);
        let all = "1@127.0.0.1:9092,2@127.0.0.1:9093,3@127.0.0.1:9094";
        assert!(three.iter().all(|node| node.controllers.as_deref() == Some(all)));
        let last = &three[2];
        assert_eq!(
            (last.id, &*last.address, &*last.http_address),
            (3, "127.0.0.1:9094", "127.0.0.1:9646")
        );
        assert_eq!(last.data_dir, Path::new("/data/node-3"));
        assert_eq!(nodes(1)[0].controllers, None);
        let four = nodes(4);
        assert!(four.iter().all(|node| node.controllers.as_deref() == Some(all)));
        let broker = [("roles".to_owned(), "broker".to_owned())];
        assert!(four[2].other_settings.is_empty() && four[3].other_settings == broker);
        assert_eq!(nodes(2)[1].controllers.as_deref(), Some("1@127.0.0.1:9092"));
        assert!(nodes(9)[4].other_settings.is_empty() && nodes(9)[5].other_settings == broker);
    }

    #[test]
    fn a_taken_port_is_named_and_free_ones_differ() {
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = taken.local_addr().unwrap().port();
        let error = Ports::reserve(port, 1).unwrap_err();
        assert!(error.to_string().contains(&port.to_string()), "{error}");
        let mut free = Ports::reserve(0, 5).unwrap();
        let address = (Ipv4Addr::LOCALHOST, free.numbers[0]);
        TcpSocket::new_v4().unwrap().bind(address.into()).expect_err("it is reserved");
        TcpListener::bind(address).expect("a node can listen there");
        free.numbers.sort_unstable();
        free.numbers.dedup();
        assert_eq!(free.numbers.len(), 5);
    }
}
