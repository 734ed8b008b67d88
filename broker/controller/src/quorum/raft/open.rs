//! Bootstraps a cluster, and opens a node's quorum from disk.
//!
//! Startup fails if durable data is missing or corrupt, and the error identifies that data. A torn
//! write was never durable, so it is discarded, and [delays the vote](super::doubt).

use std::{collections::BTreeMap, path::Path};

use raft::{
    Config, RawNode,
    eraftpb::{Entry, HardState},
};
use tidemark_protocol::messages::VoterId;
use tidemark_storage::{Disk, DiskError};

use super::{Content, DiskState, Durable, Latest, RaftQuorum, entry, library_log};
use crate::{
    feature_level::FeatureLevel,
    image::Image,
    quorum::{
        Boxed, QuorumError,
        config::QuorumConfig,
        corruption::corrupt,
        generation::Superseded,
        membership::{CONTROLLERS_MAX, Membership, MembershipChange, raft_id},
        snapshots::{Snapshot, Snapshots},
        store::Store,
        transfer::{Incoming, Outgoing},
        vote_file::{Vote, VoteFile},
        wal::{self, Contents, RESERVE_FILE, Reserve, Wal, WalError},
    },
    record::{LogEntry, Record},
};

/// Bytes of entries in one message of the library.
const APPEND_BYTES: u64 = 256 << 10;
/// Messages with entries that a follower has not acknowledged yet.
const APPENDS_IN_FLIGHT_MAX: usize = 64;
/// Size of the first segment of a cluster's log.
const SEGMENT_BYTES: u64 = 8 << 20;
/// Term of a cluster's first entry, which no leader has written.
const FIRST_TERM: u64 = 1;

impl<D: Disk> RaftQuorum<D> {
    /// Starts a cluster: stores its voters, which must be the same list on all of them. With an
    /// empty list, prepares a node that waits to be added to a cluster. The parent of `dir` must
    /// exist, and `dir` must not belong to a cluster yet.
    pub fn bootstrap(
        disk: D,
        dir: &Path,
        me: VoterId,
        voters: &[VoterId],
    ) -> Result<(), QuorumError> {
        Self::bootstrap_with(disk, dir, me, voters, &[])
    }

    /// Like [`RaftQuorum::bootstrap`]. A cluster that begins has these records from its first moment on; they must be the
    /// same on all voters.
    #[expect(clippy::needless_pass_by_value, reason = "takes the disk handle by value like `open`")]
    pub fn bootstrap_with(
        disk: D,
        dir: &Path,
        me: VoterId,
        voters: &[VoterId],
        records: &[Record],
    ) -> Result<(), QuorumError> {
        let begun = match voters {
            [] => prepare(&disk, dir, me),
            voters => begin(&disk, dir, me, voters, records),
        };
        begun.map_err(|source| {
            QuorumError::new(format!("start a cluster in {}", dir.display()), source)
        })
    }

    /// Whether the directory belongs to a cluster. Then call only [`RaftQuorum::open`].
    pub fn is_bootstrapped(disk: &D, dir: &Path) -> Result<bool, QuorumError> {
        is_bootstrapped(disk, dir).map_err(|source| {
            QuorumError::new(format!("read the metadata in {}", dir.display()), source)
        })
    }

    /// Whether the directory lacks all files of a controller. A controller that finds its directory
    /// empty has lost its votes.
    pub fn is_empty(disk: &D, dir: &Path) -> Result<bool, DiskError> {
        if !disk.exists(dir)? {
            return Ok(true);
        }
        Ok(disk.list(dir)?.iter().all(|entry| entry.name == RESERVE_FILE))
    }

    /// Opens the directory, whose parent must exist, and recovers the image of all entries known to
    /// be committed. Without a cluster in it, the node waits to be added to one and does not stand
    /// for election. Fails if durable data is missing or damaged. The directory may also belong to a
    /// voter that has replaced `me`; the status then names that one.
    #[expect(clippy::needless_pass_by_value, reason = "the quorum keeps the handle to the disk")]
    pub fn open(
        disk: D,
        dir: &Path,
        me: VoterId,
        config: QuorumConfig,
    ) -> Result<(Self, Image), QuorumError> {
        open(&disk, dir, me, config).map_err(|source| {
            QuorumError::new(format!("open the metadata in {}", dir.display()), source)
        })
    }
}

/// Prepares a node that does not belong to a cluster yet.
fn prepare<D: Disk>(disk: &D, dir: &Path, me: VoterId) -> Result<(), Boxed> {
    wal::create_dir(disk, dir)?;
    if !VoteFile::exists(disk, dir)? {
        VoteFile::create(disk, dir, me, Vote::default(), 0)?;
    }
    Ok(())
}

fn begin<D: Disk>(
    disk: &D,
    dir: &Path,
    me: VoterId,
    voters: &[VoterId],
    records: &[Record],
) -> Result<(), Boxed> {
    let mut voters = voters.to_vec();
    voters.sort_unstable();
    let membership = Membership::new(&voters, &[]).ok_or(format!(
        "a cluster starts with at most {CONTROLLERS_MAX} voters, each listed once"
    ))?;
    if !membership.is_voter(raft_id(&me)) {
        return Err("this node is not in the list of voters; add it".into());
    }
    wal::create_dir(disk, dir)?;
    if VoteFile::exists(disk, dir)? {
        let votes = VoteFile::open(disk, dir, me)?;
        if votes.vote() != Vote::default() || is_bootstrapped(disk, dir)? {
            return Err("this node already belongs to a cluster; use an empty directory".into());
        }
    }
    let payload = MembershipChange::Begin(voters).encode();
    let mut first = vec![entry::entry(1, FIRST_TERM, entry::CHANGE, payload.into())?];
    if !records.is_empty() {
        let payload = LogEntry::new(FeatureLevel::MINIMUM, records.to_vec()).encode();
        first.push(entry::entry(2, FIRST_TERM, entry::RECORDS, payload.into())?);
    }
    let count = first.len() as u64;
    let mut wal = Wal::open(disk, dir, SEGMENT_BYTES)?;
    if wal.last() > count {
        return Err("it contains the metadata of another build; use an empty directory".into());
    }
    // Discards what an interrupted attempt has left.
    wal.clear_doubt();
    drop(wal);
    wal::remove(disk, dir)?;
    wal = Wal::open(disk, dir, SEGMENT_BYTES)?;
    let written = wal.write(&first, 0, 0).and_then(|()| wal.flush());
    written.map_err(to_boxed)?;
    // The vote file is written last: with it the cluster exists.
    let vote = Vote { term: FIRST_TERM, for_id: 0 };
    Ok(VoteFile::create(disk, dir, me, vote, count)?)
}

fn is_bootstrapped<D: Disk>(disk: &D, dir: &Path) -> Result<bool, Boxed> {
    if !disk.exists(dir)? {
        return Ok(false);
    }
    let snapshots = Snapshots::new(disk, dir);
    if !snapshots.list()?.is_empty() || snapshots.has_received()? {
        return Ok(true);
    }
    Ok(VoteFile::<D>::peek(disk, dir)?.is_some_and(|commit| commit > 0))
}

fn open<D: Disk>(
    disk: &D,
    dir: &Path,
    me: VoterId,
    config: QuorumConfig,
) -> Result<(RaftQuorum<D>, Image), Boxed> {
    wal::create_dir(disk, dir)?;
    let mut reserve = Reserve::find(disk.clone(), dir)?;
    let snapshots = Snapshots::new(disk, dir);
    let arrived = snapshots.find_received()?;
    if arrived.is_some() {
        wal::remove(disk, dir)?;
    }
    let segment_bytes = 2 * config.snapshot_every_bytes;
    let open_wal = || Wal::open(disk, dir, segment_bytes);
    let mut wal = match open_wal() {
        Err(error) if wal::is_full(&error) && reserve.release() => open_wal(),
        other => other,
    }?;
    if let Some(end) = arrived {
        wal.restart(end).map_err(to_boxed)?;
        snapshots.activate(end)?;
    }
    let mut votes = open_votes(disk, dir, me, &mut wal, &snapshots)?;
    let recovered = recover(&wal, &mut votes, &snapshots)?;
    if wal.last() < votes.log_end() {
        wal.mark_doubtful(disk, dir)?;
    }
    votes.note_log_end(wal.last())?;
    wal.bytes_since_snapshot = recovered.bytes_since_snapshot;
    reserve.enlarge();
    let Recovered { store, membership, image, latest, .. } = recovered;
    let me = votes.owner();
    let my_id = raft_id(&me);
    let applied = store.hard_state.commit;
    tracing::debug!(committed = applied, last = store.last(), "recovered the metadata");
    let mut quorum = RaftQuorum {
        node: new_node(&config, my_id, store, applied)?,
        disk: Durable { wal, votes, snapshots, reserve, dir: dir.to_owned() },
        elections: super::Elections::new(&config),
        doubt: None,
        config,
        me,
        my_id,
        membership,
        outsiders: BTreeMap::new(),
        applied,
        outgoing: Outgoing::default(),
        incoming: Incoming::default(),
        received_snapshot: None,
        latest,
        last_refusal: None,
        has_diverged: false,
        reported_role: None,
        disk_state: DiskState::Working,
        now_ms: 0,
    };
    if quorum.is_superseded() {
        return Err(Superseded.into());
    }
    quorum.begin_doubt();
    quorum.elections.override_timeout(&mut quorum.node);
    if quorum.is_only_voter() {
        quorum.elections.stand_at_once();
    } else if quorum.node.raft.term == FIRST_TERM {
        // A new quorum has no leader to wait for.
        let before = quorum.membership.voters().filter(|(other, _)| *other < quorum.my_id);
        quorum.elections.stand_in_turn(before.count());
    }
    Ok((quorum, image))
}

/// Opens the file of votes. It may be missing only in a new directory or after an interrupted
/// bootstrap.
fn open_votes<D: Disk>(
    disk: &D,
    dir: &Path,
    me: VoterId,
    wal: &mut Wal<D>,
    snapshots: &Snapshots<D>,
) -> Result<VoteFile<D>, Boxed> {
    if !VoteFile::exists(disk, dir)? {
        if wal.last() > 1 || !snapshots.list()?.is_empty() {
            return Err(corrupt(
                "the metadata exists, but the file `vote` with this node's last vote is missing",
            ));
        }
        if wal.last() == 1 {
            wal.restart(0).map_err(to_boxed)?;
        }
        VoteFile::create(disk, dir, me, Vote::default(), 0)?;
    }
    Ok(VoteFile::open(disk, dir, me)?)
}

/// The state recovered from disk.
struct Recovered {
    store: Store,
    membership: Membership,
    image: Image,
    latest: Option<Latest>,
    bytes_since_snapshot: u64,
}

fn recover<D: Disk>(
    wal: &Wal<D>,
    votes: &mut VoteFile<D>,
    snapshots: &Snapshots<D>,
) -> Result<Recovered, Boxed> {
    let (start, last) = (wal.start(), wal.last());
    let listed = snapshots.list()?;
    if let Some(newest) = listed.first().filter(|newest| **newest > last) {
        return Err(corrupt(format!("the log ends at {last}, before the snapshot of {newest}")));
    }
    if votes.commit() > last {
        let committed = votes.commit();
        return Err(corrupt(format!(
            "the log ends at {last}; entries up to {committed} were committed"
        )));
    }
    let snapshot = newest_readable(snapshots, &listed)?;
    let end = snapshot.as_ref().map_or(0, |snapshot| snapshot.end);
    if end < start {
        snapshots.refuse_newer_format(&listed)?;
        return Err(corrupt(format!(
            "the log begins at {start}, and the newest snapshot that can be read is of {end}"
        )));
    }
    let Contents { entries, commit } = wal.read()?;
    check_terms(&entries, snapshot.as_ref())?;
    let mut store = match (start, &snapshot) {
        (0, _) => Store::new(0, 0),
        (_, Some(snapshot)) if snapshot.end == start => Store::new(start, snapshot.term),
        (_, snapshot) => match snapshots.term_of(start)? {
            Some(term) => Store::new(start, term),
            None => Store::new(end, snapshot.as_ref().map_or(0, |snapshot| snapshot.term)),
        },
    };
    let kept = entries.partition_point(|entry| entry.index < store.first());
    store.append(&entries[kept..]);
    let commit = commit.max(votes.commit()).max(end);
    store.hard_state = hard_state(votes, &store, commit)?;
    let (image, membership) = replay(&store, snapshot.as_ref(), commit)?;
    store.conf = membership.conf_state();
    let latest = snapshot.as_ref().map(Latest::of);
    store.snapshot = latest.as_ref().map(|latest| latest.position.clone());
    let bytes = |index: u64| store.get(index).map_or(0, |entry| entry::bytes(entry) as u64);
    let bytes_since_snapshot = (end + 1..=last).map(bytes).sum();
    Ok(Recovered { store, membership, image, latest, bytes_since_snapshot })
}

fn newest_readable<D: Disk>(
    snapshots: &Snapshots<D>,
    listed: &[u64],
) -> Result<Option<Snapshot>, Boxed> {
    for index in listed {
        if let Some(snapshot) = snapshots.read(*index)? {
            return Ok(Some(snapshot));
        }
        tracing::error!(
            index,
            "using an older snapshot of the metadata, because this one cannot be read"
        );
    }
    Ok(None)
}

/// Checks that terms never decrease along the log, and that the snapshot belongs to it.
fn check_terms(entries: &[Entry], snapshot: Option<&Snapshot>) -> Result<(), Boxed> {
    if let Some(pair) = entries.windows(2).find(|pair| pair[0].term > pair[1].term) {
        return Err(corrupt(format!(
            "entry {} is corrupt: its term is lower than that of the previous entry",
            entry::metadata_index(pair[1].index)
        )));
    }
    let Some(snapshot) = snapshot else { return Ok(()) };
    match entries.iter().find(|entry| entry.index == snapshot.end) {
        Some(entry) if entry.term != snapshot.term => {
            Err(corrupt(format!("the snapshot at {} belongs to another log", snapshot.end)))
        }
        _ => Ok(()),
    }
}

/// Term and vote. A crash may have come after the first entry of a new term and before its vote was
/// stored. Nothing was sent in that term then, so this node has given no vote in it.
fn hard_state<D: Disk>(
    votes: &mut VoteFile<D>,
    store: &Store,
    commit: u64,
) -> Result<HardState, Boxed> {
    let last_term = store.term_at(store.last()).unwrap_or(0);
    if votes.vote().term < last_term {
        votes.store(Vote { term: last_term, for_id: 0 })?;
    }
    let Vote { term, for_id } = votes.vote();
    let mut state = HardState::default();
    (state.term, state.vote, state.commit) = (term, for_id, commit);
    Ok(state)
}

/// The image and the voters after the last entry known to be committed.
fn replay(
    store: &Store,
    snapshot: Option<&Snapshot>,
    commit: u64,
) -> Result<(Image, Membership), Boxed> {
    let (mut image, mut membership) = snapshot.map_or_else(Default::default, |snapshot| {
        (snapshot.image.clone(), snapshot.membership.clone())
    });
    for index in image.metadata_index() + 1..=commit {
        let entry = store.get(index).ok_or_else(|| {
            corrupt(format!("entry {} is missing from the log", entry::metadata_index(index)))
        })?;
        let records = match entry::content(entry)? {
            Content::Records(entry) => entry.records,
            Content::Change(change) => {
                membership.apply(&change);
                Vec::new()
            }
        };
        image.apply(entry::metadata_index(index), &records)?;
    }
    Ok((image, membership))
}

/// Creates the library on the durable entries, as after a start.
pub(super) fn new_node(
    config: &QuorumConfig,
    my_id: u64,
    store: Store,
    applied: u64,
) -> Result<RawNode<Store>, Boxed> {
    let ticks = config.ticks();
    let config = Config {
        id: my_id,
        election_tick: ticks.election_min,
        min_election_tick: ticks.election_min,
        max_election_tick: ticks.election_max,
        heartbeat_tick: ticks.heartbeat,
        applied,
        max_size_per_msg: APPEND_BYTES,
        max_inflight_msgs: APPENDS_IN_FLIGHT_MAX,
        check_quorum: true,
        pre_vote: true,
        batch_append: true,
        ..Config::default()
    };
    Ok(RawNode::new(&config, store, &library_log::logger())?)
}

fn to_boxed(error: WalError) -> Boxed {
    match error {
        WalError::Full => "the disk is full".into(),
        WalError::Failed(error) => error,
    }
}
