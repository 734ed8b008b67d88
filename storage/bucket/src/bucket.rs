//! A store with Tidemark's layout: creates and reads its objects.

use std::{
    collections::BTreeSet,
    fmt,
    hash::{BuildHasher as _, RandomState},
    sync::Arc,
};

use bytes::Bytes;
use futures_util::{
    FutureExt as _, StreamExt as _,
    stream::{self, BoxStream},
};
use tidemark_protocol::Offset;

use crate::{
    BucketError, Entry, Intact, Listed, Manifest, Object, Store, chain, claims::Registers,
    document, layout, manifest,
};

/// Small enough for one request and for a cache in memory, large enough that requests cost little.
const OBJECT_BYTES: u64 = 8 << 20;
const PAGE_ENTRIES: usize = 128;
const PAGES_IN_FLIGHT: usize = 8;
/// Attempts to create an object that the store calls existing, but does not have (S3's status 409).
const CREATE_ATTEMPTS: usize = 3;

/// Cheap to clone.
#[derive(Clone)]
pub struct Bucket {
    store: Arc<dyn Store>,
    random: Arc<dyn Fn() -> u64 + Send + Sync>,
    object_bytes: u64,
    pub(crate) page_entries: usize,
    pub(crate) registers: Arc<Registers>,
}

impl fmt::Debug for Bucket {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Bucket").field("store", &self.store).finish_non_exhaustive()
    }
}

impl Bucket {
    pub fn new(store: Arc<dyn Store>) -> Self {
        let random = Arc::new(|| RandomState::new().hash_one(()));
        Self {
            store,
            random,
            object_bytes: OBJECT_BYTES,
            page_entries: PAGE_ENTRIES,
            registers: Arc::default(),
        }
    }

    /// For simulations: a seeded source of names, and small objects and pages.
    #[must_use]
    pub fn scaled_down(
        self,
        random: impl Fn() -> u64 + Send + Sync + 'static,
        object_bytes: u64,
        page_entries: usize,
    ) -> Self {
        Self { random: Arc::new(random), object_bytes, page_entries, ..self }
    }

    /// Puts another store in front of this one, for example to count requests.
    #[must_use]
    pub fn wrapped(self, wrap: impl FnOnce(Arc<dyn Store>) -> Arc<dyn Store>) -> Self {
        Self { store: wrap(self.store), ..self }
    }

    /// The size at which a data object is complete.
    pub fn object_bytes(&self) -> u64 {
        self.object_bytes
    }

    pub fn store(&self) -> &dyn Store {
        &*self.store
    }

    /// Text that no other writer produces.
    pub(crate) fn unique(&self) -> String {
        format!("{:016x}", (self.random)())
    }

    /// The objects below a directory, sorted by name.
    pub async fn list(&self, dir: &str) -> Result<Vec<Listed>, BucketError> {
        let mut listed = self.store.list(dir.to_owned()).await?;
        listed.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        Ok(listed)
    }

    /// The ids of the clusters in the bucket, sorted.
    pub async fn clusters(&self) -> Result<Vec<String>, BucketError> {
        let mut dirs = self.store.list_dirs(String::new()).await?;
        dirs.retain(|dir| layout::is_valid(dir) && dir != crate::check::DIR);
        dirs.sort_unstable();
        Ok(dirs)
    }

    /// Creates an object. If it exists, its content tells whether this request created it.
    pub(crate) async fn create(&self, name: &str, content: Bytes) -> Result<(), BucketError> {
        for _ in 0..CREATE_ATTEMPTS {
            if self.store.create(name.to_owned(), content.clone()).await? {
                return Ok(());
            }
            match self.store.get(name.to_owned(), document::BYTES_MAX).await? {
                Some(found) if found == content => return Ok(()),
                Some(_) => return Err(BucketError::Conflict { name: name.to_owned() }),
                None => {}
            }
        }
        Err(BucketError::request("create", name, "the store keeps reporting a conflict"))
    }

    pub(crate) async fn get(&self, name: &str, bytes_max: u64) -> Result<Bytes, BucketError> {
        let found = self.store.get(name.to_owned(), bytes_max).await?;
        found.ok_or_else(|| BucketError::missing(name))
    }

    /// Whether the document exists, and the writer with this id has written it.
    pub async fn is_written_by(&self, name: &str, writer_id: &str) -> Result<bool, BucketError> {
        #[derive(serde::Deserialize)]
        struct Signed {
            writer: String,
        }
        match self.get(name, document::BYTES_MAX).await {
            Err(BucketError::Missing { .. }) => Ok(false),
            bytes => Ok(document::decode::<Signed>(name, &bytes?)?.writer.starts_with(writer_id)),
        }
    }

    /// Uploads the content of an [`crate::ObjectBuilder`] under a new name.
    pub async fn put_object(
        &self,
        dir: &str,
        mut entry: Entry,
        content: Bytes,
    ) -> Result<Entry, BucketError> {
        entry.object = format!("{dir}/{:020}-{}.log", entry.base, self.unique());
        self.create(&entry.object, content).await?;
        Ok(entry)
    }

    /// Downloads and verifies a data object, for readers of the partition in `dir`.
    pub async fn object(&self, dir: &str, entry: &Entry) -> Result<Object, BucketError> {
        let content = self.get(&entry.object, entry.bytes).await?;
        Object::parse(entry, content, !layout::is_in(&entry.object, dir))
    }

    /// Stores entries in a page, and returns the entry that refers to it.
    pub(crate) async fn put_page(
        &self,
        dir: &str,
        entries: &[Entry],
    ) -> Result<Entry, BucketError> {
        let mut page = Entry::spanning(entries);
        page.object = format!("{dir}/chapters/{:020}-{}.json", page.base, self.unique());
        self.create(&page.object, document::encode(&entries)).await?;
        Ok(page)
    }

    /// Downloads a manifest page, and returns its entries.
    pub async fn chapter(&self, page: &Entry) -> Result<Vec<Entry>, BucketError> {
        manifest::decode_page(page, &self.get(&page.object, document::BYTES_MAX).await?)
    }

    /// Like [`Self::chapter`] for each of these pages, in order. Several are downloaded at a time, because a
    /// large partition has thousands.
    pub(crate) fn chapters<'a>(
        &'a self,
        pages: &'a [Entry],
    ) -> BoxStream<'a, (&'a Entry, Result<Vec<Entry>, BucketError>)> {
        let read = move |page| async move { (page, self.chapter(page).await) }.boxed();
        stream::iter(pages).map(read).buffered(PAGES_IN_FLIGHT).boxed()
    }

    /// The entries from the one that holds `offset` to the end of its page, or of the manifest.
    pub async fn entries_from(
        &self,
        manifest: &Manifest,
        offset: Offset,
    ) -> Result<Vec<Entry>, BucketError> {
        let mut entries = match Entry::from_offset(&manifest.chapters, offset).first() {
            Some(page) => self.chapter(page).await?,
            None => manifest.entries.clone(),
        };
        entries.retain(|entry| entry.end > offset);
        Ok(entries)
    }

    /// All entries of data objects, in order.
    pub async fn entries(&self, manifest: &Manifest) -> Result<Vec<Entry>, BucketError> {
        let (mut entries, mut pages) = (Vec::new(), self.chapters(&manifest.chapters));
        while let Some((_, page)) = pages.next().await {
            entries.extend(page?);
        }
        entries.extend_from_slice(&manifest.entries);
        Ok(entries)
    }

    /// The newest manifest of a partition.
    pub async fn manifest(&self, dir: &str) -> Result<Option<Manifest>, BucketError> {
        let newest = chain::newest(self, &layout::manifests(dir)).await?;
        newest.map(|(listed, bytes)| Manifest::decode(&listed.name, &bytes)).transpose()
    }

    /// Like [`Self::manifest`], with an older one if the newest is corrupt.
    pub async fn intact_manifest(&self, dir: &str) -> Result<Intact<Manifest>, BucketError> {
        chain::newest_intact(self, &layout::manifests(dir), Manifest::decode).await
    }

    pub(crate) async fn manifest_numbered(
        &self,
        dir: &str,
        number: u64,
    ) -> Result<Manifest, BucketError> {
        let name = layout::numbered(&layout::manifests(dir), number);
        Manifest::decode(&name, &self.get(&name, document::BYTES_MAX).await?)
    }

    /// The names of everything that the newest manifest of a partition needs, itself included.
    pub async fn referenced(
        &self,
        dir: &str,
        newest: &Manifest,
    ) -> Result<BTreeSet<String>, BucketError> {
        let mut names = BTreeSet::new();
        self.add_all_referenced(dir, newest, &mut names).await?;
        Ok(names)
    }

    /// Like [`Self::referenced`]. It does not read a page that is in `names` already.
    pub(crate) async fn add_all_referenced(
        &self,
        dir: &str,
        newest: &Manifest,
        names: &mut BTreeSet<String>,
    ) -> Result<(), BucketError> {
        self.add_referenced(dir, newest, names).await?;
        for superseded in &newest.superseded {
            let manifest = self.manifest_numbered(dir, superseded.number).await?;
            self.add_referenced(dir, &manifest, names).await?;
        }
        Ok(())
    }

    async fn add_referenced(
        &self,
        dir: &str,
        manifest: &Manifest,
        names: &mut BTreeSet<String>,
    ) -> Result<(), BucketError> {
        names.insert(layout::numbered(&layout::manifests(dir), manifest.number));
        names.extend(manifest.entries.iter().map(|entry| entry.object.clone()));
        let unread = manifest.chapters.iter().filter(|page| names.insert(page.object.clone()));
        let unread: Vec<Entry> = unread.cloned().collect();
        let mut pages = self.chapters(&unread);
        while let Some((_, page)) = pages.next().await {
            names.extend(page?.into_iter().map(|entry| entry.object));
        }
        Ok(())
    }
}
