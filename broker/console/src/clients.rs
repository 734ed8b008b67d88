//! The console's clients: one for each user and address, so that users share neither connections nor
//! cached metadata.

use std::{collections::HashMap, sync::Arc, time::Duration};

use tidemark_client::Client;
use tidemark_protocol::messages::{ActForRequest, AuditActor};
use tokio::{sync::OnceCell, time::Instant};

/// A client is dropped when no page has used it for so long.
const IDLE_MAX: Duration = Duration::from_mins(1);
/// Beyond this, the least recently used client is dropped. Its user gets a new one when needed.
const CLIENTS_MAX: usize = 64;

/// A client, once the first request that needs it has connected.
pub(crate) type Slot = Arc<OnceCell<Client>>;

/// Whose ACLs apply (`None`: the console's own), and whom the audit log names.
type Key = (Option<ActForRequest>, Option<AuditActor>);

/// The slots and their last use.
#[derive(Debug, Default)]
pub(crate) struct Clients(HashMap<Key, (Slot, Instant)>);

impl Clients {
    pub(crate) fn slot(
        &mut self,
        principal: Option<&ActForRequest>,
        actor: Option<&AuditActor>,
    ) -> Slot {
        let key = (principal.cloned(), actor.cloned());
        let slot = self.0.remove(&key).map(|(slot, _)| slot).unwrap_or_default();
        if self.0.len() >= CLIENTS_MAX {
            let oldest = self.0.values().map(|(_, used_at)| *used_at).min();
            self.0.retain(|_, (_, used_at)| Some(*used_at) > oldest);
        }
        self.0.insert(key, (Arc::clone(&slot), Instant::now()));
        slot
    }

    /// A dropped client closes its connections when its last request ends.
    pub(crate) fn drop_idle(&mut self) {
        self.0.retain(|_, (_, used_at)| used_at.elapsed() <= IDLE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn clients_are_separate_bounded_and_dropped_when_idle() {
        let mut clients = Clients::default();
        let own = clients.slot(None, None);
        for host in 0..=u8::MAX {
            tokio::time::advance(Duration::from_millis(1)).await;
            let user = ActForRequest::user("shop", [10, 0, 0, host].into());
            assert!(!Arc::ptr_eq(&clients.slot(Some(&user), None), &own));
            assert!(Arc::ptr_eq(&clients.slot(None, None), &own), "one that is in use stays");
        }
        assert_eq!(clients.0.len(), CLIENTS_MAX);
        tokio::time::advance(IDLE_MAX).await;
        clients.slot(None, None);
        tokio::time::advance(Duration::from_millis(1)).await;
        clients.drop_idle();
        assert_eq!(clients.0.keys().collect::<Vec<_>>(), [&(None, None)]);
    }
}
