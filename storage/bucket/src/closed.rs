//! The proof that a deleted topic was uploaded whole. It is stored after the deletion, and purged with the topic.

use serde::{Deserialize, Serialize};
use tidemark_protocol::{Offset, TopicId};

use crate::{Bucket, BucketError, document, layout};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Closed {
    /// Where each partition ended when the topic was deleted.
    pub ends: Vec<Offset>,
}

impl Closed {
    /// `None`: there is no such proof, or it is corrupt.
    pub async fn load(
        bucket: &Bucket,
        cluster_id: &str,
        topic_id: TopicId,
    ) -> Result<Option<Self>, BucketError> {
        let name = layout::closed(cluster_id, topic_id);
        let content = bucket.get(&name, document::BYTES_MAX).await;
        match content.and_then(|content| document::decode(&name, &content)) {
            Err(error) if error.is_damage() => Ok(None),
            loaded => loaded.map(Some),
        }
    }

    pub async fn store(
        &self,
        bucket: &Bucket,
        cluster_id: &str,
        topic_id: TopicId,
    ) -> Result<(), BucketError> {
        bucket.create(&layout::closed(cluster_id, topic_id), document::encode(self)).await
    }
}
