//! Checks the liveness of other brokers, on behalf of clients that have just lost one.
//!
//! Such a client contacts another broker within a millisecond, before the controller has elected
//! new leaders. If the response names the dead leader again, the client backs off, for one second
//! in librdkafka. A broker therefore pings the leaders that it is about to name. Watching
//! connections would be unreliable, because the client's connection may close before ours.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use tidemark_controller::Image;
use tidemark_protocol::{BrokerId, messages::MetadataRequest};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use crate::peers::Peers;

/// For how long after a broker's failure responses wait for a failover. By then the controller has decided, or cannot.
const FAILOVER_WINDOW: Duration = Duration::from_secs(1);
/// The timeout of a liveness probe.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// The result of probing one broker.
#[derive(Clone, Copy, Debug)]
struct Probe {
    /// When the probe was sent.
    at: Instant,
    /// When the first of the consecutive failed probes was sent.
    down_since: Option<Instant>,
}

/// The latest probe of a broker. Requests that arrive during a probe wait for the next one, and share it.
type LastProbe = Arc<tokio::sync::Mutex<Option<Probe>>>;

#[derive(Debug, Default)]
pub(crate) struct Presence {
    probes: Mutex<HashMap<BrokerId, LastProbe>>,
    /// Since when this broker has known others to be fenced.
    fenced: Mutex<HashMap<BrokerId, Instant>>,
}

impl Presence {
    /// Whether a broker failed so recently that the controller may not have reacted yet. For an
    /// older failure, this returns `false` without waiting.
    pub(crate) async fn has_just_gone(&self, peers: &Peers, broker: BrokerId) -> bool {
        let asked = Instant::now();
        let last = {
            let mut probes = self.probes();
            Arc::clone(probes.entry(broker).or_default())
        };
        let mut last = last.lock().await;
        if last.is_none_or(|probe| probe.at < asked) {
            let at = Instant::now();
            let known = last.and_then(|probe| probe.down_since);
            let is_up = if known.is_some_and(|since| since.elapsed() > FAILOVER_WINDOW) {
                peers.is_connected(broker)
            } else {
                responds(peers, broker).await
            };
            let down_since = if is_up { None } else { known.or(Some(at)) };
            *last = Some(Probe { at, down_since });
        }
        let down_since = last.and_then(|probe| probe.down_since);
        down_since.is_some_and(|since| since.elapsed() <= FAILOVER_WINDOW)
    }

    /// For how long this broker has known a fenced broker to be fenced.
    pub(crate) fn fenced_for(&self, broker: BrokerId) -> Duration {
        // A broker without an entry was fenced just now.
        self.fenced().get(&broker).map_or(Duration::ZERO, Instant::elapsed)
    }

    /// Tracks when brokers were fenced, until the metadata channel closes. It discards the probe of
    /// a broker that is unfenced, so that its next failure counts as recent again.
    pub(crate) async fn follow(&self, mut images: watch::Receiver<Arc<Image>>) {
        loop {
            let image = images.borrow_and_update().clone();
            {
                let is_fenced = |id: BrokerId| image.broker(id).is_some_and(|broker| broker.fenced);
                let mut fenced = self.fenced();
                for (id, _) in fenced.extract_if(|id, _| !is_fenced(*id)) {
                    self.probes().remove(&id);
                }
                for broker in image.brokers().filter(|broker| broker.fenced) {
                    fenced.entry(broker.id).or_insert_with(Instant::now);
                }
            }
            if images.changed().await.is_err() {
                return;
            }
        }
    }

    fn probes(&self) -> MutexGuard<'_, HashMap<BrokerId, LastProbe>> {
        self.probes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn fenced(&self) -> MutexGuard<'_, HashMap<BrokerId, Instant>> {
        self.fenced.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Waits while one of the `leaders` has just failed and the controller has not replaced it, for at
/// most one second.
pub async fn leaders_decided(
    peers: &Peers,
    me: BrokerId,
    mut images: watch::Receiver<Arc<Image>>,
    leaders: impl Fn(&Image) -> BTreeSet<BrokerId>,
) {
    let deciding = async {
        loop {
            let others = leaders(&images.borrow_and_update()).into_iter().filter(|id| *id != me);
            let probes: FuturesUnordered<_> = others.map(|id| peers.has_just_gone(id)).collect();
            let all_up = probes.all(|has_gone| async move { !has_gone });
            tokio::select! {
                biased;
                all_up = all_up => if all_up || images.changed().await.is_err() { return },
                // The controller may replace a frozen broker while its probe is still pending.
                changed = images.changed() => if changed.is_err() { return },
            }
        }
    };
    timeout(FAILOVER_WINDOW, deciding).await.ok();
}

async fn responds(peers: &Peers, broker: BrokerId) -> bool {
    let asking =
        async { peers.link(broker).await?.ask(&MetadataRequest::NO_TOPICS, PROBE_TIMEOUT).await };
    timeout(PROBE_TIMEOUT, asking).await.is_ok_and(|response| response.is_ok())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use futures_util::FutureExt;
    use tidemark_controller::{IncarnationId, Record};
    use tidemark_protocol::DirectoryId;
    use tidemark_runtime::tasks::{Shutdown, Tasks};
    use tokio::net::TcpListener;

    use super::*;
    use crate::addresses::Addresses;

    /// Metadata with this many brokers. They are unreachable, and fenced because they are new.
    fn image(brokers: u32) -> Arc<Image> {
        let mut image = Image::default();
        for broker_id in 1..=brokers {
            let registered = Record::BrokerRegistered {
                broker_id,
                incarnation: IncarnationId([1; 16]),
                directory: DirectoryId([1; 16]),
                host: "127.0.0.1".to_owned(),
                port: 1,
                rack: None,
                supports_access: true,
            };
            image.apply(u64::from(broker_id) - 1, &[registered]).unwrap();
        }
        Arc::new(image)
    }

    #[tokio::test(start_paused = true)]
    async fn the_leader_that_has_just_gone_is_named_only_if_nobody_replaces_it() {
        let (images_in, images) = watch::channel(image(2));
        let peers = peers_without_2(&images).await;
        // Broker 2 leads until there is a third broker.
        let leaders =
            |image: &Image| BTreeSet::from([if image.broker(3).is_none() { 2 } else { 1 }]);
        let decided = || leaders_decided(&peers, 1, images.clone(), leaders);

        let began = Instant::now();
        let mut waiting = Box::pin(decided());
        assert!(peers.has_just_gone(2).await);
        assert!((&mut waiting).now_or_never().is_none(), "the controller has not decided");
        images_in.send_replace(image(3));
        waiting.await;
        assert!(began.elapsed() < FAILOVER_WINDOW, "the decision ends the wait");

        images_in.send_replace(image(2));
        decided().await;
        assert!(began.elapsed() >= FAILOVER_WINDOW, "it hoped for a decision");
        tokio::time::advance(PROBE_TIMEOUT).await;
        assert!(!peers.has_just_gone(2).await, "the failure is no longer recent");
    }

    async fn peers_without_2(images: &watch::Receiver<Arc<Image>>) -> Peers {
        // Nothing listens at a port that was free a moment ago.
        let port = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().port();
        let addresses = BTreeMap::from([(2, format!("127.0.0.1:{port}"))]);
        let tasks = Tasks::new(Shutdown::new());
        Peers::new(tasks, Addresses::new(addresses, images.clone())).0
    }

    #[tokio::test(start_paused = true)]
    async fn a_broker_that_was_back_can_go_again() {
        let (images_in, images) = watch::channel(image(2));
        let (peers, presence) = (peers_without_2(&images).await, Presence::default());
        let mut following = Box::pin(presence.follow(images));
        assert!((&mut following).now_or_never().is_none());
        assert!(presence.has_just_gone(&peers, 2).await);
        tokio::time::advance(FAILOVER_WINDOW * 2).await;
        assert!(!presence.has_just_gone(&peers, 2).await, "the failure is no longer recent");

        let mut back = Image::clone(&image(2));
        let unfenced = Record::BrokerChanged {
            broker_id: 2,
            broker_epoch: back.broker(2).unwrap().epoch,
            fenced: false,
            in_controlled_shutdown: false,
            draining: false,
            read_only: false,
            supports_access: true,
        };
        back.apply(2, &[unfenced]).unwrap();
        images_in.send_replace(Arc::new(back));
        assert!((&mut following).now_or_never().is_none());
        assert!(presence.has_just_gone(&peers, 2).await, "it was back, and has gone again");
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_since_a_broker_was_fenced_is_known() {
        let presence = Presence::default();
        assert_eq!(presence.fenced_for(2), Duration::ZERO, "it was fenced just now");
        let (_images, images) = watch::channel(image(2));
        assert!(presence.follow(images).now_or_never().is_none());
        tokio::time::advance(Duration::from_secs(7)).await;
        assert_eq!(presence.fenced_for(2), Duration::from_secs(7));
    }
}
