//! Applies limits of age and size to a manifest, for the retention of a topic and of its local copy.

use tidemark_protocol::{Offset, TimestampMs};

use crate::{Bucket, BucketError, Entry, Manifest};

/// How much of a partition is kept. `None`: no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    pub ms: Option<u64>,
    pub bytes: Option<u64>,
}

impl Retention {
    pub fn new(ms: Option<u64>, bytes: Option<u64>) -> Self {
        Self { ms, bytes }
    }

    /// The last entry after `from` that is beyond the limits, like all before it. Only the manifest is
    /// counted, so no offset counts twice, and records that are not copied yet delay a deletion.
    pub async fn last_expired(
        self,
        bucket: &Bucket,
        manifest: &Manifest,
        from: Offset,
        now_ms: TimestampMs,
    ) -> Result<Option<Entry>, BucketError> {
        let spans: Vec<_> = manifest.spans().filter(|span| span.end > from).collect();
        let mut bytes: u64 = spans.iter().map(|span| span.bytes).sum();
        // Whether it goes, given the bytes from it to the end.
        let goes = |entry: &Entry, bytes: u64| {
            let age_ms = u64::try_from(now_ms.saturating_sub(entry.written_ms())).unwrap_or(0);
            self.ms.is_some_and(|ms| age_ms > ms)
                || self.bytes.is_some_and(|max| bytes.saturating_sub(entry.bytes) >= max)
        };
        let (pages_end, mut last) = (manifest.chapters.last().map_or(0, |it| it.end), None);
        for span in spans {
            if !goes(span, bytes) {
                if span.end <= pages_end {
                    for entry in bucket.chapter(span).await? {
                        if entry.end > from && !goes(&entry, bytes) {
                            break;
                        }
                        bytes = bytes.saturating_sub(entry.bytes);
                        last = Some(entry).filter(|entry| entry.end > from).or(last);
                    }
                }
                break;
            }
            bytes -= span.bytes;
            last = Some(span.clone());
        }
        Ok(last)
    }
}
