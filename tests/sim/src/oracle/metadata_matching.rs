//! S14, metadata matching: every node applies a prefix of the committed log, entry by entry, and a
//! broker's metadata image equals the result of applying those entries.

use tidemark_controller::{Image, quorum::Committed};
use tidemark_protocol::NodeId;

use super::{Verdict, metadata::Metadata, require, violation};

impl Metadata {
    /// Checks that a delivered entry is the next one for this process, and equals the entry that
    /// all other nodes have at that index.
    pub(super) fn check_delivered(
        &mut self,
        node: NodeId,
        incarnation: u64,
        entry: &Committed,
    ) -> Verdict {
        let Committed { index, term, records } = entry;
        let known = self.delivered.insert(node, (incarnation, index + 1));
        let is_next = known.is_none_or(|(of, next)| of != incarnation || next == *index)
            || *index == 0 && self.damaged == Some((node, incarnation));
        require(is_next, "S14", || format!("node {node} is given entry {index} after {known:?}"))?;
        let end = self.end();
        require(*index <= end, "S14", || {
            format!("node {node} is given entry {index} before {end}")
        })?;
        match usize::try_from(*index).ok().and_then(|at| self.entries.get(at)) {
            None => Ok(()),
            Some(known) if known.term == *term && known.records == *records => Ok(()),
            Some(known) => {
                let text =
                    format!("node {node} is given another entry {index}: {entry:?}, not {known:?}");
                Err(violation("S14", text))
            }
        }
    }

    /// Checks that a broker's image equals the committed image at the same index.
    pub(super) fn check_followed(&self, node: NodeId, image: &Image) -> Verdict {
        let index = image.metadata_index();
        if index == 0 {
            return Ok(());
        }
        let known = self.images.get(&index);
        require(known.is_some_and(|known| **known == *image), "S14", || {
            format!("node {node} follows an image at {index} that differs from the committed one")
        })
    }
}
