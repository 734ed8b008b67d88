//! Checks, starts, describes, verifies, promotes and deletes mirrors.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidemark_controller::{AccessChange, ChangeMirror, Image};
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{
        ChangeMirrorRequest, ChangeMirrorResponse, DescribeMirrorsRequest, DescribeMirrorsResponse,
        MirrorAction, Operation, VerifyMirrorRequest, VerifyMirrorResponse,
    },
};
use tidemark_security::access::CLUSTER;
use tidemark_service::{
    Guarded,
    audit::{self, NONE},
    cluster::health::MirrorHealth,
    timeout,
};

use crate::{
    Mirrors, access,
    check::{Request, check},
    findings, progress,
    promote::{EndAudit, promote},
    verify::verify,
};

/// A mirror acts with the source's credentials, so even a check needs an administrator.
pub(crate) async fn change_mirror(
    mirrors: Arc<Mirrors>,
    broker: Guarded,
    request: ChangeMirrorRequest,
) -> Result<ChangeMirrorResponse, Failure> {
    audit::cluster::change_mirror(&broker, request, |broker, request| {
        change(mirrors, broker, request)
    })
    .await
}

async fn change(
    mirrors: Arc<Mirrors>,
    broker: Guarded,
    request: ChangeMirrorRequest,
) -> Result<ChangeMirrorResponse, Failure> {
    let waivers = request.waivers();
    let ChangeMirrorRequest { name, action, timeout_ms, .. } = request;
    let mirrors = &*mirrors;
    let name = name.as_str();
    let changing = async {
        if let Some(options) = action.promotion() {
            let audit = |image: &Image, change: &AccessChange| -> EndAudit {
                let attempt = audit::access::begin(&broker, image.access(), change);
                let attempt = attempt.with("mirror", NONE, Some(name));
                Box::new(|failure| attempt.end(failure))
            };
            return promote(mirrors, name, &options, waivers, &audit).await;
        }
        let request = |config, adopts, is_dry| Request {
            name,
            config,
            adopts,
            is_fail_back: false,
            promotion: None,
            is_dry,
            waivers,
        };
        match action {
            MirrorAction::Check { config, adopt } => {
                check(mirrors, request(config, adopt, true)).await
            }
            MirrorAction::Start { config, adopt } => {
                check(mirrors, request(config, adopt, false)).await
            }
            MirrorAction::FailBack { config, dry_run, promotion } => {
                let adoption = request(config, true, dry_run);
                check(mirrors, Request { is_fail_back: true, promotion, ..adoption }).await
            }
            MirrorAction::Accept { topics } => findings::accept(mirrors, name, &topics).await,
            MirrorAction::Delete | MirrorAction::DeleteWithAccess => {
                let started_ms = broker.image().require_mirror(name)?.started_ms;
                let mut response = ChangeMirrorResponse::default();
                if action == MirrorAction::DeleteWithAccess {
                    response.warnings.extend(access::remove(mirrors, name).await?);
                }
                mirrors
                    .submit(ChangeMirror::Delete { mirror: name.to_owned(), started_ms })
                    .await?;
                Ok(response)
            }
            _ => Err(Failure::new(ErrorCode::UnsupportedApi, "upgrade this broker")),
        }
    };
    allowed(&broker, Operation::Alter, timeout_ms, changing).await
}

pub(crate) async fn describe_mirrors(
    mirrors: Arc<Mirrors>,
    broker: Guarded,
    request: DescribeMirrorsRequest,
) -> Result<DescribeMirrorsResponse, Failure> {
    let describing = async {
        let mut response = progress::describe(&mirrors).await;
        let image = broker.image();
        if !broker.may(&image, Operation::Alter, CLUSTER) {
            // Findings name topics, groups and users of both clusters.
            for status in &mut response.mirrors {
                let listed = status.topics.len();
                status.topics.retain(|topic| {
                    broker.may(&image, Operation::Describe, tidemark_service::topic(&topic.name))
                });
                let hidden = u32::try_from(listed - status.topics.len()).unwrap_or(u32::MAX);
                status.unlisted_topics = status.unlisted_topics.saturating_add(hidden);
                status.is_restricted = true;
                status.problems.truncate(1);
                status
                    .problems
                    .fill("it has problems, which only an administrator may see".to_owned());
                status.warnings.clear();
            }
        }
        Ok(response)
    };
    allowed(&broker, Operation::Describe, request.timeout_ms, describing).await
}

impl MirrorHealth for Mirrors {
    fn problem_count(&self) -> usize {
        progress::problem_count(self)
    }

    fn describe(
        self: Arc<Self>,
        broker: Guarded,
        request: DescribeMirrorsRequest,
    ) -> BoxFuture<'static, Result<DescribeMirrorsResponse, Failure>> {
        Box::pin(describe_mirrors(self, broker, request))
    }
}

pub(crate) async fn verify_mirror(
    mirrors: Arc<Mirrors>,
    broker: Guarded,
    request: VerifyMirrorRequest,
) -> Result<VerifyMirrorResponse, Failure> {
    allowed(&broker, Operation::Alter, request.timeout_ms, verify(&mirrors, request)).await
}

/// Does the work if the caller may do this to the cluster.
async fn allowed<T>(
    broker: &Guarded,
    operation: Operation,
    timeout_ms: u32,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let working = async {
        // A starting broker does not know the ACLs yet.
        broker.await_current(timeout_ms).await?;
        broker.require(operation, CLUSTER)?;
        work.await
    };
    let working = tokio::time::timeout(timeout(timeout_ms), Box::pin(working));
    broker.tasks.shutdown().or_stop(working).await.and_then(Result::ok).unwrap_or_else(|| {
        let message = "timed out; the request may still take effect, see `tidemark mirror status`";
        Err(Failure::new(ErrorCode::Timeout, message))
    })
}
