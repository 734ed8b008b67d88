//! The brokers' load reports: this broker's own, and the collection of all.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use tidemark_controller::{
    Image,
    plan::{Load, Reports},
};
use tidemark_protocol::{
    BrokerId, ErrorCode, Failure,
    messages::{ReplicaLoad, ReportLoadRequest, ReportLoadResponse},
};
use tidemark_runtime::long_scan::long_scan;
use tokio::time::{sleep, timeout};

use crate::Node;

/// Replicas in a page. They take at most 2.5 MB.
const PAGE_REPLICAS: usize = 40_000;
/// Enough pages for every partition of the largest cluster.
const PAGES_MAX: usize = tidemark_controller::CLUSTER_PARTITIONS_MAX as usize / PAGE_REPLICAS + 1;
/// Longest wait for all pages of a broker.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The time for which a plan measures the traffic while the balancer is off.
const PLAN_WINDOW: Duration = Duration::from_secs(2);

/// One page of this broker's report.
pub fn report(node: &Node, request: &ReportLoadRequest) -> ReportLoadResponse {
    let (mut response, space) = (ReportLoadResponse::default(), node.disk_watch.space());
    response.broker_epoch = node.registration.borrow().epoch.unwrap_or_default();
    response.capacity_bytes = space.total_bytes.saturating_sub(node.config.disk_reserve_bytes);
    response.used_bytes = space.total_bytes.saturating_sub(space.free_bytes);
    long_scan(node.partitions.count(), || {
        response.has_damage = request.after.is_none() && !node.damage().is_empty();
        let (mut views, now_ms) = (node.partitions.all(), node.clock.monotonic_ms());
        views.retain(|view| Some(view.id) > request.after);
        views.sort_unstable_by_key(|view| view.id);
        response.has_more = views.len() > PAGE_REPLICAS;
        for view in views.iter().take(PAGE_REPLICAS) {
            let mut load = ReplicaLoad::new(view.id);
            load.size_bytes = view.reader.size_bytes();
            load.log_end_offset = view.reader.log_end_offset();
            (load.write_rate, load.read_rate) = view.traffic.rates(now_ms, request.begins_window);
            response.replicas.push(load);
        }
    });
    response
}

/// The reports of the brokers that are alive, and why the others among them have sent none.
pub(crate) async fn collect(
    node: &Node,
    image: &Image,
    begins_window: bool,
) -> (Reports, BTreeMap<BrokerId, Failure>) {
    let ask = async |id: BrokerId| {
        let late = |_| Err(Failure::new(ErrorCode::Timeout, "it has not responded in time"));
        (id, timeout(TIMEOUT, all_pages(node, id, begins_window)).await.unwrap_or_else(late))
    };
    let ids: Vec<_> = image.eligible_brokers().map(|broker| broker.id).collect();
    let (mut reports, mut failures) = (Reports::new(), BTreeMap::new());
    for (id, outcome) in join_all(ids.into_iter().map(ask)).await {
        match outcome {
            Ok(report) => drop(reports.insert(id, report)),
            Err(failure) => drop(failures.insert(id, failure)),
        }
    }
    (reports, failures)
}

/// Like [`collect`], with the current traffic. While the balancer is off, the brokers' windows are
/// minutes long. They would count traffic that has ended, and miscount that of a replica or a leader
/// that has moved, so they only decide whether to measure.
pub async fn collect_current(node: &Node, image: &Image) -> (Reports, BTreeMap<BrokerId, Failure>) {
    let (reports, failures) = collect(node, image, false).await;
    let has_traffic = || Load::of(image, &reports).has_traffic();
    if image.balancing().settings().is_enabled
        || !failures.is_empty()
        || !long_scan(image.partition_count() as usize, has_traffic)
    {
        return (reports, failures);
    }
    let (reports, failures) = collect(node, image, true).await;
    if !failures.is_empty() {
        return (reports, failures);
    }
    sleep(PLAN_WINDOW).await;
    collect(node, image, true).await
}

async fn all_pages(
    node: &Node,
    id: BrokerId,
    begins_window: bool,
) -> Result<ReportLoadResponse, Failure> {
    let mut request = ReportLoadRequest::default();
    request.begins_window = begins_window;
    let mut whole = page(node, id, request).await?;
    for _ in 1..PAGES_MAX {
        if !whole.has_more {
            break;
        }
        request.after = whole.replicas.last().map(|replica| replica.partition);
        let next = page(node, id, request).await?;
        whole.has_more = next.has_more;
        whole.replicas.extend(next.replicas);
    }
    Ok(whole)
}

async fn page(
    node: &Node,
    id: BrokerId,
    request: ReportLoadRequest,
) -> Result<ReportLoadResponse, Failure> {
    if id == node.id {
        return Ok(report(node, &request));
    }
    node.control.peers().call(id, &request, TIMEOUT).await
}
