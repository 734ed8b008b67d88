//! Every kind of damage to every file of the metadata is harmless, or is reported as corruption,
//! after which the node can continue as a new voter.

use std::path::Path;

use tidemark_controller::{Quorum, QuorumConfig, RaftQuorum};
use tidemark_protocol::batch::batches;
use tidemark_storage::{Disk, testing::SimDisk};

use super::{DIR, ME, Node, files, finished, history};

/// Returns whether the damage was reported.
fn check(disk: &SimDisk, term: u64, what: &str) -> bool {
    let open = || RaftQuorum::open(disk.clone(), Path::new(DIR), ME, QuorumConfig::default());
    match open() {
        Ok((quorum, image)) => {
            assert_eq!((quorum.status().me, quorum.status().term), (ME, term), "{what}");
            let mut node = Node { quorum, image };
            // Each election writes another pair of pages of the vote file.
            node.step(tidemark_controller::QuorumEvent::Tick).unwrap();
            assert_eq!(Some(&node.topics()), history().last(), "{what}");
            false
        }
        Err(error) => {
            assert!(error.is_corruption(), "{what}: {error:?}");
            let moved = RaftQuorum::replace_voter(disk, Path::new(DIR), ME, 1).unwrap().unwrap();
            assert!(!disk.list(&moved).unwrap().is_empty(), "{what}: the files are kept");
            let status = open().unwrap().0.status();
            assert!(status.me != ME && status.voters.is_empty(), "{what}: {status:?}");
            true
        }
    }
}

#[test]
fn damage_to_any_file_is_harmless_or_reported_as_corruption() {
    let disk = finished();
    let term = Node::open_idle(&disk.fork(0)).unwrap().quorum.status().term;
    let mut reported = 0;
    for (path, len) in disk.files() {
        let mut try_one = |what: String, damage: &dyn Fn(&SimDisk)| {
            let damaged = disk.fork(1);
            damage(&damaged);
            reported += u32::from(check(&damaged, term, &format!("{}: {what}", path.display())));
        };
        try_one("deleted".to_owned(), &|disk| disk.delete(&path));
        let places = [0, 20, 100, 4096, 8192, 12_288, 16_384, len / 2, len.saturating_sub(1)];
        for at in places.into_iter().filter(|at| *at < len) {
            try_one(format!("cut at {at}"), &|disk| disk.truncate(&path, at));
            try_one(format!("flipped at {at}"), &|disk| disk.bit_rot(&path, at, 2));
            try_one(format!("unreadable at {at}"), &|disk| disk.make_unreadable(&path, at..at + 1));
        }
    }
    assert!(reported > 20, "only {reported} kinds of damage were reported");
}

#[test]
fn a_vote_file_that_may_lack_the_newest_vote_is_corrupt() {
    let disk = finished();
    let term = Node::open_idle(&disk.fork(0)).unwrap().quorum.status().term;
    for (len, is_corrupt) in [(8192, true), (12_300, true), (16_384, false), (20_380, false)] {
        let short = disk.fork(len);
        short.truncate(&Path::new(DIR).join("vote"), len);
        assert_eq!(check(&short, term, &format!("{len} bytes")), is_corrupt, "{len} bytes");
    }
}

#[test]
fn a_corrupt_term_in_the_header_of_any_entry_is_repaired() {
    /// The position of the term's last byte in a header.
    const TERM_AT: u64 = 15;

    let disk = finished();
    let term = Node::open_idle(&disk.fork(0)).unwrap().quorum.status().term;
    let path = files(&disk, DIR, ".log").pop().unwrap();
    let contents = disk.read_file(&path, 1 << 30).unwrap().unwrap();
    let mut position = 0;
    for entry in batches(contents.into()).map_while(Result::ok) {
        for bit in 0..4 {
            let (damaged, what) = (disk.fork(1), format!("bit {bit} at {position}"));
            damaged.bit_rot(&path, position + TERM_AT, bit);
            assert!(!check(&damaged, term, &what), "{what}: the node does not start");
        }
        position += entry.header.batch_bytes as u64;
    }
    assert!(position > 0, "the segment has entries");
}
