//! Allocates loopback ports for the programs that tests start.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use tokio::net::TcpSocket;

/// A reserved port, which the kernel assigns to no other socket while a clone of this value exists.
/// A server can listen on it, also after a restart. While no server does, connections are refused.
#[derive(Clone, Debug)]
pub struct Port {
    pub address: SocketAddr,
    /// This socket is bound but does not listen, so Linux lets a server with `SO_REUSEADDR` bind
    /// the same port.
    _socket: Arc<TcpSocket>,
}

impl Port {
    pub fn reserve() -> io::Result<Self> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        Ok(Self { address: socket.local_addr()?, _socket: Arc::new(socket) })
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_reserved_port_is_taken_and_a_server_can_listen_there() {
        let port = Port::reserve().unwrap();
        TcpSocket::new_v4().unwrap().bind(port.address).unwrap_err();
        TcpStream::connect(port.address).unwrap_err();
        let _server = TcpListener::bind(port.address).unwrap();
        TcpStream::connect(port.address).unwrap();
    }
}
