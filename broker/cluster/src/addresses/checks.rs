//! The requests with which a node keeps copies of nodes out, and stays out if it is one.

use std::{io, sync::Arc};

use tidemark_protocol::{DirectoryId, ErrorCode, Failure, NodeId, messages::DescribeNodeRequest};
use tidemark_runtime::{config::listeners::join_address, tasks::Tasks};

use super::{Addresses, IDENTITY_TIMEOUT};
use crate::{
    copies::{Copies, Process, mark_copies, process_id},
    peer::Peer,
};

impl Addresses {
    /// Enables the checks. Call it after [`Addresses::introducing`].
    #[must_use]
    pub fn refusing_copies(mut self, copies: Copies, directory: DirectoryId) -> Self {
        if let Some(introduction) = &mut self.introduction {
            (introduction.process, introduction.directory) =
                (Some(copies.process()), Some(directory));
        }
        Self { copies: Some(Arc::new(copies)), ..self }
    }

    pub fn copies(&self) -> Option<&Copies> {
        self.copies.as_deref()
    }

    /// Whether the node is configured or registered.
    pub fn is_known(&self, node: NodeId) -> bool {
        !self.known(node).is_empty()
    }

    /// Notes that another node has refused a request, in case it takes this one for a copy.
    pub fn note_refusal(&self, failure: &Failure) {
        if let Some(copies) = self.copies().filter(|_| failure.code == ErrorCode::DuplicateBroker) {
            copies.suspect(failure.message.clone());
        }
    }

    /// Fails if `address` does not come from `controllers`, and the node there was configured for
    /// other machines. This node does not introduce itself until that is settled.
    pub(super) async fn check_controllers(
        &self,
        tasks: &Tasks,
        node: NodeId,
        address: &str,
    ) -> io::Result<()> {
        let Some(copies) = self.copies() else { return Ok(()) };
        let is_in_doubt = match self.configured.get(&node) {
            Some(configured) => configured != address,
            None => copies.has_moved(&self.images.borrow()),
        };
        if !is_in_doubt {
            return Ok(());
        }
        if !copies.is_avoided(address) {
            let (peer, _pushes) = Peer::connect(tasks, address, self.protection(node)).await?;
            match self.is_foreign(copies, &peer).await {
                Ok(true) => copies.avoid(node, address),
                Err(failure) if failure.code == ErrorCode::Timeout || peer.is_closed() => {
                    return Err(io::Error::other(failure.message));
                }
                // It refuses if it belongs to no cluster yet, or demands a certificate.
                Ok(false) | Err(_) => return Ok(()),
            }
        }
        Err(io::Error::other("it has no entry of `controllers` in common with this node"))
    }

    async fn is_foreign(&self, copies: &Copies, peer: &Peer) -> Result<bool, Failure> {
        let mut request = DescribeNodeRequest::default();
        request.node = Some(copies.me);
        request.cluster_id = self.introduction.iter().map(|it| it.cluster_id.as_str()).collect();
        request.controllers = copies.controllers.iter().cloned().collect();
        Ok(peer.call(&request, IDENTITY_TIMEOUT).await?.is_copy)
    }

    /// Notes a connection of another node. `true`: [`Addresses::find_original`] is due.
    pub fn introduced(
        &self,
        node: NodeId,
        process: u64,
        directory: DirectoryId,
    ) -> Option<(Arc<Process>, bool)> {
        Some(self.copies().filter(|_| self.is_known(node))?.connected(node, process, directory))
    }

    /// Asks which of a node's processes is at its own address, and marks the others as copies.
    /// Returns whether connections to the node may lead to a copy.
    pub(crate) async fn find_original(&self, tasks: &Tasks, node: NodeId) -> Option<bool> {
        // A process that starts later is not a copy of the one that answers now.
        let processes = self.copies()?.processes(node);
        let known = self.known(node);
        let address = known.first()?;
        let (peer, _pushes) = Peer::connect(tasks, address, self.protection(node)).await.ok()?;
        let request = DescribeNodeRequest::default();
        let original = peer.call(&request, IDENTITY_TIMEOUT).await.ok()?.process;
        let image = self.images.borrow().clone();
        let moved = image.broker(node).filter(|it| !it.fenced);
        let moved = moved.filter(|it| join_address(&it.host, it.port) != *address);
        if !mark_copies(&processes, original, moved.map(|it| process_id(it.incarnation))) {
            return Some(false);
        }
        Some(self.hints().remove(&node)?.next.is_some_and(|next| next != *address))
    }
}
