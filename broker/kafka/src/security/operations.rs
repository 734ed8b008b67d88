//! The `authorized_operations` field of responses that describe a topic, a group or the cluster.

use tidemark_protocol::messages::{Operation, ResourceKind};
use tidemark_security::access::Resource;
use tidemark_service::Guarded;

/// All operations that apply to each resource type. Bit n stands for the `AclOperation` with code n.
const ALL_OF_TOPIC: i32 = 3576;
const ALL_OF_GROUP: i32 = 3400;
const ALL_OF_CLUSTER: i32 = 8096;

/// The operations that the client may perform on `resource`, as a bit set.
pub(crate) fn authorized_operations(broker: &Guarded, resource: Resource<'_>) -> i32 {
    let all = match resource.kind {
        ResourceKind::Topic => ALL_OF_TOPIC,
        ResourceKind::Group | ResourceKind::TransactionalId => ALL_OF_GROUP,
        ResourceKind::Cluster => ALL_OF_CLUSTER,
    };
    let image = broker.image();
    let allowed = Operation::ALL.into_iter().filter(|one| broker.may(&image, *one, resource));
    let bits = allowed.map(|one| 1 << u8::from(one)).fold(0, |bits, bit| bits | bit);
    bits & all
}
