//! Publishes this broker's additional listeners in the metadata, from where the other brokers
//! advertise them.

use std::{sync::Arc, time::Duration};

use tidemark_controller::{BrokerRun, Image, Listeners, SetListeners, Submission};
use tidemark_runtime::tasks::Shutdown;
use tokio::time::sleep;

use crate::Node;

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Failures after which the reason is logged. The first ones are normal while a cluster starts.
const FAILURES_TOLERATED: u32 = 20;

/// Runs until `shutdown`: an operator may remove the broker, which then registers again.
pub async fn run(node: Arc<Node>, shutdown: Shutdown) {
    shutdown.or_stop(keep_published(&node)).await;
}

async fn keep_published(node: &Node) {
    let named = node.listeners.iter().map(|it| (it.name.clone(), it.advertised.clone()));
    let listeners: Listeners = named.collect();
    let is_published = |image: &Image| image.has_listeners(node.id, &listeners);
    let (mut images, mut failures) = (node.images.clone(), 0);
    while images.wait_for(|image| !is_published(image)).await.is_ok() {
        let Ok(broker_epoch) = node.registered_epoch().await else { return };
        let run = BrokerRun { broker_id: node.id, broker_epoch };
        let submission = Submission::SetListeners(SetListeners::new(run, listeners.clone()));
        let control = &node.control;
        match control.submit_until(&submission, images.clone(), is_published, ATTEMPT_TIMEOUT).await
        {
            Ok(()) => failures = 0,
            Err(failure) => {
                failures += 1;
                if failures == FAILURES_TOLERATED {
                    tracing::warn!(
                        %failure,
                        "other brokers cannot advertise this broker's listeners yet; retrying"
                    );
                }
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}
