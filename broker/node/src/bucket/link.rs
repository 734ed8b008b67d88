//! Adapts a node's uploads to its link to the store. Uploads share the link, so with too many at once
//! all of them time out and none completes.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{sync::Notify, time::Instant};

/// The window grows while uploads take less than this, and is halved when they take twice as long. A
/// request times out after a minute.
const TARGET: Duration = Duration::from_secs(10);
/// The window's bounds, as fractions and multiples of a full object.
const PARTS_PER_OBJECT: u64 = 8;
const OBJECTS_MAX: u64 = 128;

#[derive(Debug)]
pub struct Link {
    object_bytes: u64,
    /// Uploads start in the order in which they have asked.
    turn: tokio::sync::Mutex<()>,
    state: Mutex<State>,
    ended: Notify,
}

#[derive(Debug)]
struct State {
    /// Most bytes in flight, except for a single upload.
    window: u64,
    in_flight: u64,
    /// Uploads that began before it have no say, because they had another window.
    shrunk_at: Option<Instant>,
}

/// Room for one upload, until it is dropped.
#[derive(Debug)]
pub struct Transfer<'a> {
    link: &'a Link,
    bytes: u64,
    began: Instant,
}

impl Link {
    pub(super) fn new(object_bytes: u64) -> Self {
        let state = State { window: 2 * object_bytes, in_flight: 0, shrunk_at: None };
        Self {
            object_bytes,
            turn: tokio::sync::Mutex::default(),
            state: state.into(),
            ended: Notify::new(),
        }
    }

    /// The size of the next objects. On a very slow link they are smaller.
    pub fn object_bytes(&self) -> u64 {
        self.lock().window.min(self.object_bytes)
    }

    /// The smallest size that an object is cut at.
    pub fn part_bytes(&self) -> usize {
        usize::try_from(self.object_bytes / PARTS_PER_OBJECT).expect("an object fits memory")
    }

    pub async fn begin(&self, bytes: u64) -> Transfer<'_> {
        let _turn = self.turn.lock().await;
        loop {
            let ended = self.ended.notified();
            {
                let mut state = self.lock();
                if state.in_flight == 0 || state.in_flight + bytes <= state.window {
                    state.in_flight += bytes;
                    return Transfer { link: self, bytes, began: Instant::now() };
                }
            }
            ended.await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Transfer<'_> {
    /// Corrects its size and its start, once the object is built.
    pub fn send(&mut self, bytes: u64) {
        let mut state = self.link.lock();
        state.in_flight = state.in_flight - self.bytes + bytes;
        (self.bytes, self.began) = (bytes, Instant::now());
        self.link.ended.notify_one();
    }

    /// A quick failure says nothing about the link.
    pub fn end(self, is_ok: bool) {
        let (link, took) = (self.link, self.began.elapsed());
        let mut state = link.lock();
        if state.shrunk_at.is_some_and(|at| self.began < at) {
            return;
        }
        if took > 2 * TARGET {
            let window = state.window.min(state.in_flight) / 2;
            state.window = window.max(link.object_bytes / PARTS_PER_OBJECT);
            state.shrunk_at = Some(Instant::now());
        } else if is_ok && took < TARGET && 2 * state.in_flight >= state.window {
            state.window = (state.window + self.bytes).min(OBJECTS_MAX * link.object_bytes);
        }
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        self.link.lock().in_flight -= self.bytes;
        self.link.ended.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    const OBJECT: u64 = 8 << 20;

    /// Uploads 100 objects over a link whose rate the transfers share. Returns the bytes that arrived
    /// within a minute of their start, per second.
    async fn goodput(bytes_per_second: u64) -> u64 {
        let (link, began) = (&Link::new(OBJECT), Instant::now());
        let upload = async |_| {
            let mut transfer = link.begin(OBJECT).await;
            let (bytes, mut sent) = (link.object_bytes(), 0);
            transfer.send(bytes);
            while sent < bytes && transfer.began.elapsed() < Duration::from_mins(1) {
                sleep(Duration::from_millis(100)).await;
                sent += bytes_per_second / 10 * bytes / link.lock().in_flight;
            }
            transfer.end(sent >= bytes);
            if sent >= bytes { bytes } else { 0 }
        };
        let arrived: u64 = join_all((0..100).map(upload)).await.into_iter().sum();
        arrived * 1_000 / u64::try_from(began.elapsed().as_millis()).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn most_of_a_link_is_used_whatever_its_rate() {
        for rate in [50_000, 2_500_000, 100_000_000] {
            let goodput = goodput(rate).await;
            assert!(goodput > rate * 7 / 10, "{goodput} of {rate}");
        }
    }
}
