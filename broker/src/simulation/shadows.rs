//! Compares coordinators with their logs (S22). Each coordinator has a shadow that only replays the
//! log. Whenever all decisions are in the log, both must have the same state.

use std::{collections::BTreeMap, fmt::Debug, sync::Arc};

use tidemark_coordinator::{
    GroupCoordinator, LoadError, RegistryCoordinator, TransactionCoordinator,
};
use tidemark_node::{
    Node,
    coordinators::{
        CarryOut, HostTask,
        host::Load,
        load::{Replay, Unloadable},
    },
};
use tidemark_service::broker::Broker;
use tokio::task::yield_now;

use super::sandbox::{SimSandbox, lock};

/// A coordinator that can be compared with its log.
pub(super) trait Compare: CarryOut {
    /// Where the machine differs from what its log says.
    fn difference(&self, shadow: Self::Loader) -> Option<String>;
}

impl Compare for GroupCoordinator {
    fn difference(&self, shadow: Self::Loader) -> Option<String> {
        let unwritten = self.unwritten_generation();
        let unwritten = unwritten.map(|group| format!("{group} is not in the generation it wrote"));
        difference(self.state(), shadow.state()).or(unwritten)
    }
}

impl Compare for TransactionCoordinator {
    fn difference(&self, shadow: Self::Loader) -> Option<String> {
        difference(self.state(), shadow.state())
    }
}

impl Compare for RegistryCoordinator {
    fn difference(&self, shadow: Self::Loader) -> Option<String> {
        difference(self.state(), shadow.state())
    }
}

fn difference<S: PartialEq + Debug>(live: &S, said: Result<S, LoadError>) -> Option<String> {
    match said {
        Ok(said) if said == *live => None,
        Ok(said) => Some(format!("the coordinator has {live:?}, its log says {said:?}")),
        Err(error) => Some(error.to_string()),
    }
}

/// Runs the shipped task of the coordinators of one kind, and compares after each of its steps.
pub(super) async fn host<C: Compare>(
    broker: Arc<Broker>,
    mut task: HostTask<C>,
    sandbox: Arc<SimSandbox>,
) {
    let mut shadows = BTreeMap::new();
    while task.step(broker.tasks.shutdown()).await {
        // The shards append what was decided before this task runs again.
        yield_now().await;
        let count = broker.image().topic(C::TOPIC).map_or(0, |topic| topic.partition_count());
        for partition in 0..count {
            let active = task.host().serving(partition).ok();
            let active = active.and_then(|it| Some((it.view.leader_epoch(None).ok()?, it)));
            let Some((leader_epoch, active)) = active else {
                shadows.remove(&partition);
                continue;
            };
            let begin = || Replay::<C>::new(Load { view: Arc::clone(&active.view), leader_epoch });
            let shadow = shadows.entry(partition).or_insert_with(begin);
            let end = active.view.reader.log_end_offset();
            if end == shadow.next_offset || end != active.next_offset {
                continue;
            }
            let difference = match read_on(shadow, &broker).await {
                Ok(()) if shadow.next_offset < end => None,
                Ok(()) => active.machine.difference(shadow.loader.clone()),
                Err(Unloadable::ForNow(_) | Unloadable::Damaged(_)) => {
                    shadows.remove(&partition);
                    None
                }
                Err(Unloadable::Invalid(why)) => Some(why),
            };
            let named = |why| format!("{}/{partition} at {end}: {why}", C::TOPIC);
            lock(&sandbox.reports).differences.extend(difference.map(named));
        }
    }
    task.end().await;
}

async fn read_on<C: Compare>(shadow: &mut Replay<C>, node: &Node) -> Result<(), Unloadable> {
    while shadow.step(&node.cold_reads, &node.metrics).await? {}
    Ok(())
}
