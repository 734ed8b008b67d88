//! Fetches all pages of a response and joins them.
//!
//! Pages are not one snapshot. A topic that is created or deleted meanwhile may be missing, but none
//! appears twice or with only some of its partitions.

use tidemark_protocol::{
    BrokerId,
    limits::REQUEST_PARTITIONS_MAX,
    messages::{
        DescribeLogDirsResponse, DescribeTopicResponse, MetadataRequest, MetadataResponse,
        PageCursor, PageEnd,
    },
};

/// A response that can arrive in pages.
pub(crate) trait Pages {
    /// Removes the mark of a page. `None`: the response is complete.
    fn take_end(&mut self) -> Option<PageEnd>;

    /// Appends the page that begins at `from`. False if it does not continue this one, because a
    /// topic was deleted in between.
    fn append(&mut self, page: Self, from: &PageCursor) -> bool;
}

/// `ask` fetches the page at a cursor. For all but the first page, it is told which broker sent the
/// previous one. Its deadline ends the listing.
pub(crate) async fn join<T: Pages, E, F>(
    ask: impl Fn(PageCursor, Option<BrokerId>) -> F,
) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    'listing: loop {
        let mut whole = ask(PageCursor::default(), None).await?;
        let mut end = whole.take_end();
        while let Some(PageEnd { broker, next: Some(from), .. }) = end {
            let mut page = ask(from.clone(), Some(broker)).await?;
            end = page.take_end();
            if !whole.append(page, &from) {
                continue 'listing;
            }
        }
        return Ok(whole);
    }
}

/// The metadata of any number of topics. Each page may come from another broker.
pub(crate) async fn metadata<E, F>(
    request: MetadataRequest,
    ask: impl Fn(MetadataRequest) -> F,
) -> Result<MetadataResponse, E>
where
    F: Future<Output = Result<MetadataResponse, E>>,
{
    let mut whole: Option<MetadataResponse> = None;
    for request in split(request) {
        let found =
            join(|from, _broker| ask(MetadataRequest { from: Some(from), ..request.clone() }));
        let found = found.await?;
        match &mut whole {
            Some(whole) => extend(whole, found),
            None => whole = Some(found),
        }
    }
    let mut whole = whole.expect("there is at least one request");
    whole.topics.sort_by(|one, other| one.name.cmp(&other.name));
    whole.topics.dedup_by(|one, other| one.name == other.name);
    Ok(whole)
}

/// One or more requests whose lists are within the protocol's limit.
fn split(request: MetadataRequest) -> Vec<MetadataRequest> {
    let fits = |count| count <= REQUEST_PARTITIONS_MAX;
    let MetadataRequest { topics, mut topic_ids, with_hidden, .. } = request;
    let part = |topics, topic_ids| MetadataRequest { topics, topic_ids, from: None, with_hidden };
    let Some(mut names) = topics else { return vec![part(None, Vec::new())] };
    names.sort_unstable();
    names.dedup();
    topic_ids.sort_unstable();
    topic_ids.dedup();
    if fits(names.len()) && fits(topic_ids.len()) {
        return vec![part(Some(names), topic_ids)];
    }
    let by_name = names.chunks(REQUEST_PARTITIONS_MAX).map(|names| (names.to_vec(), Vec::new()));
    let by_id = topic_ids.chunks(REQUEST_PARTITIONS_MAX).map(|ids| (Vec::new(), ids.to_vec()));
    let lists = by_name.chain(by_id);
    lists.map(|(names, topic_ids)| part(Some(names), topic_ids)).collect()
}

/// The result is only as current as its oldest part. It has the brokers of the later part.
fn extend(whole: &mut MetadataResponse, more: MetadataResponse) {
    whole.metadata_index = whole.metadata_index.min(more.metadata_index);
    (whole.controller_id, whole.brokers) = (more.controller_id, more.brokers);
    whole.topics.extend(more.topics);
}

impl Pages for MetadataResponse {
    fn take_end(&mut self) -> Option<PageEnd> {
        self.page.take()
    }

    fn append(&mut self, mut page: Self, from: &PageCursor) -> bool {
        if from.partition > 0 {
            let Some(last) = self.topics.last_mut() else { return false };
            if page.topics.first().is_none_or(|first| first.id != last.id) {
                return false;
            }
            last.partitions.extend(page.topics.remove(0).partitions);
        }
        extend(self, page);
        true
    }
}

impl Pages for DescribeTopicResponse {
    fn take_end(&mut self) -> Option<PageEnd> {
        self.page.take()
    }

    fn append(&mut self, page: Self, _from: &PageCursor) -> bool {
        self.topic.partitions.extend(page.topic.partitions);
        self.logs.extend(page.logs);
        page.topic.id == self.topic.id
    }
}

impl Pages for DescribeLogDirsResponse {
    fn take_end(&mut self) -> Option<PageEnd> {
        self.page.take()
    }

    fn append(&mut self, page: Self, _from: &PageCursor) -> bool {
        for (dir, more) in self.dirs.iter_mut().zip(page.dirs) {
            dir.topics.extend(more.topics);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::RefCell, future::ready};

    use tidemark_protocol::{
        TopicId,
        messages::{PartitionMetadata, TopicMetadata, TopicSettings},
    };

    use super::*;

    /// The name, id and partition count of each topic.
    type Topics<'a> = &'a [(&'a str, u8, usize)];

    fn response(metadata_index: u64, topics: Topics<'_>) -> MetadataResponse {
        let topic = |&(name, id, partitions): &(&str, u8, usize)| TopicMetadata {
            name: name.to_owned(),
            id: TopicId([id; 16]),
            partitions: vec![PartitionMetadata::default(); partitions],
            settings: TopicSettings::new(),
        };
        MetadataResponse {
            cluster_id: String::new(),
            controller_id: None,
            broker_id: 1,
            metadata_index,
            brokers: Vec::new(),
            topics: topics.iter().map(topic).collect(),
            page: None,
        }
    }

    fn page(index: u64, topics: Topics<'_>, next: Option<(&str, u32)>) -> MetadataResponse {
        let next = next.map(|(topic, partition)| PageCursor::new(topic.to_owned(), partition));
        MetadataResponse { page: Some(PageEnd::new(1, next)), ..response(index, topics) }
    }

    /// Lists all topics of a broker that sends these responses. Also returns the cursors it got.
    async fn list(responses: Vec<MetadataResponse>) -> (MetadataResponse, String) {
        let (responses, cursors) = (RefCell::new(responses.into_iter()), RefCell::new(Vec::new()));
        let whole = metadata(MetadataRequest::default(), |request| {
            let from = request.from.unwrap();
            cursors.borrow_mut().push(format!("{}{}", from.topic, from.partition));
            ready(responses.borrow_mut().next().ok_or(()))
        });
        (whole.await.unwrap(), cursors.take().join(" "))
    }

    #[tokio::test]
    async fn pages_are_joined_under_their_lowest_index() {
        let listed = list(vec![
            page(8, &[("a", 1, 1), ("b", 2, 2)], Some(("b", 2))),
            page(7, &[("b", 2, 3)], Some(("c", 0))),
            page(9, &[("c", 3, 1)], None),
        ]);
        let whole = response(7, &[("a", 1, 1), ("b", 2, 5), ("c", 3, 1)]);
        assert_eq!(listed.await, (whole, "0 b2 c0".to_owned()));
    }

    #[tokio::test]
    async fn a_topic_that_is_recreated_between_its_pages_restarts_the_listing() {
        let listed = list(vec![
            page(1, &[("a", 1, 2)], Some(("a", 2))),
            page(2, &[("a", 2, 1)], None),
            page(2, &[("a", 2, 3)], None),
        ]);
        assert_eq!(listed.await, (response(2, &[("a", 2, 3)]), "0 a2 0".to_owned()));
    }
}
