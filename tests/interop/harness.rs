//! The parts of the harness that need root do what the other tests take for granted.

use std::{
    fs::File,
    io::ErrorKind,
    net::{TcpListener, TcpStream},
    os::fd::AsFd as _,
    time::Duration,
};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tidemark_protocol::NodeId;
use tidemark_tests::{
    image,
    network::{
        End,
        namespaces::{Topology, address},
    },
};

/// How long a busy machine may take to respond.
const TIMEOUT: Duration = Duration::from_secs(20);
/// A link counts as cut if there is no response for this long.
const SILENCE: Duration = Duration::from_millis(300);

/// Connects to a closed port of the node. The connection is refused only if packets travel in
/// both directions.
fn is_refused(node: NodeId, within: Duration) -> bool {
    let outcome = TcpStream::connect_timeout(&(address(End::Node(node)), 9).into(), within);
    match outcome.expect_err("no program listens").kind() {
        ErrorKind::ConnectionRefused => true,
        ErrorKind::TimedOut => false,
        other => panic!("{other}"),
    }
}

fn reaches(node: NodeId) -> bool {
    is_refused(node, TIMEOUT)
}

fn is_silent(node: NodeId) -> bool {
    !is_refused(node, SILENCE)
}

#[test]
fn cuts_drop_packets_until_healed_and_drop_restores_the_threads_namespace() {
    let before = std::fs::read_link("/proc/thread-self/ns/net").unwrap();
    let mut topology = Topology::enter().unwrap();
    for node in [1, 2] {
        topology.add(node).unwrap();
    }
    assert!(reaches(1) && reaches(2));
    topology.cut(End::Clients, End::Node(1)).unwrap();
    assert!(is_silent(1) && reaches(2));
    topology.heal().unwrap();
    topology.cut(End::Node(1), End::Clients).unwrap();
    assert!(is_silent(1), "responses are dropped");
    topology.cut(End::Node(1), End::Node(2)).unwrap();
    topology.heal().unwrap();
    topology.isolate(2).unwrap();
    assert!(reaches(1) && is_silent(2));
    topology.heal().unwrap();
    assert!(reaches(1) && reaches(2));
    drop(topology);
    assert_eq!(std::fs::read_link("/proc/thread-self/ns/net").unwrap(), before);
}

#[test]
fn a_cut_between_two_nodes_does_not_affect_clients() {
    let mut topology = Topology::enter().unwrap();
    let namespaces: Vec<_> = [1, 2].map(|node| topology.add(node).unwrap()).into();
    let dial = |from: usize, to: NodeId, within| {
        let inside = File::open(&namespaces[from - 1]).unwrap();
        std::thread::spawn(move || {
            move_into_link_name_space(inside.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            is_refused(to, within)
        })
        .join()
        .unwrap()
    };
    assert!(dial(1, 2, TIMEOUT));
    topology.cut(End::Node(1), End::Node(2)).unwrap();
    assert!(!dial(1, 2, SILENCE) && !dial(2, 1, SILENCE), "a handshake needs both ways");
    assert!(reaches(1) && reaches(2), "clients are not affected");
    drop(TcpListener::bind((address(End::Clients), 0)).unwrap());
}

#[test]
fn a_disk_image_loses_what_was_not_flushed() {
    image::prove().unwrap();
}
