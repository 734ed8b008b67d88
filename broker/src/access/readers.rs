//! Topic authorization for group coordinators: a member's pattern matches only topics that its user
//! may read.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use tidemark_controller::Access;
use tidemark_coordinator::topics::{Reader, Readers};
use tidemark_protocol::messages::{Operation, ResourceKind};

use super::{Caller, Identity};

/// Stands for a member that may read everything. No user has an empty name, not even one of a certificate or a token.
const ADMINISTRATOR: &str = "";

#[derive(Debug)]
struct ByRules(Arc<Access>);

/// `None`: each member may read each topic.
pub(crate) fn readers(access: &Arc<Access>) -> Option<Arc<dyn Readers>> {
    access.enforced.then(|| Arc::new(ByRules(Arc::clone(access))) as Arc<dyn Readers>)
}

impl Caller {
    /// As whom a group coordinator knows the caller.
    pub(crate) fn reader(&self) -> Option<String> {
        match &self.identity {
            Identity::Anonymous => None,
            Identity::User(user, _) | Identity::External(user) => Some(user.to_string()),
            Identity::Administrator | Identity::Node(_) => Some(ADMINISTRATOR.to_owned()),
        }
    }

    fn of(reader: Reader<'_>) -> Self {
        let peer_ip = reader.host.parse().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        let identity = match reader.user {
            None => Identity::Anonymous,
            Some(ADMINISTRATOR) => Identity::Administrator,
            // Whether the user still exists is seen at each request of the member.
            Some(name) => Identity::External(name.into()),
        };
        Self { local_address: SocketAddr::new(peer_ip, 0), peer_ip, identity }
    }
}

impl Readers for ByRules {
    fn may_read(&self, reader: Reader<'_>, topic: &str) -> bool {
        Caller::of(reader).may(&self.0, Operation::Read, (ResourceKind::Topic, topic))
    }

    fn version(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }
}
