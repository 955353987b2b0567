//! Lists objects, page by page.

use bytes::Bytes;
use pontoon_model::object::Object;
use pontoon_model::resource::Resource;
use pontoon_model::status::{InnerReason, Status};
use pontoon_store::{Range, RangeResponse, Read, ReadError, prefix_end};

use crate::error::{EXPIRED, read_error, selector_error};
use crate::options::{ListOptions, VersionMatch};
use crate::storage::Storage;
use crate::storage::token::ContinueToken;

/// A list of objects at one revision, ordered by namespace and name.
#[derive(Clone, Debug, PartialEq)]
pub struct List {
    pub items: Vec<Object>,
    /// The revision of the list, from which a watch continues it.
    pub revision: u64,
    /// The token for the next chunk; `None` at the end of the list.
    pub continue_token: Option<String>,
    /// How many objects remain after this chunk; `None` with selectors.
    pub remaining: Option<u64>,
}

/// The key of an object whose stored value is damaged, and the error.
pub type DamagedObject = (Bytes, Status);

const TOKEN_EXPIRED: &str = "The provided continue parameter is too old to display a consistent list result. You can start a new list without the continue parameter, or use the continue token in this response to retrieve the remainder of the results. Continuing with the provided token results in an inconsistent list - objects that were created, modified, or deleted between the time the first chunk was returned and now may show up in the list.";

/// After decoding this many objects, a list lets the other tasks of its thread run. A new leader
/// lists all pods and events, and nodes leave a manager that doesn't answer a ping in two seconds.
pub(crate) const OBJECTS_PER_TURN: usize = 1024;

impl Storage {
    /// Lists a resource in one namespace or in all.
    pub(crate) async fn list(
        &self,
        resource: &'static Resource,
        namespace: Option<&str>,
        options: &ListOptions,
    ) -> Result<List, Status> {
        let (list, damaged) = self.list_intact(resource, namespace, options).await?;
        match damaged.into_iter().next() {
            Some((_, status)) => Err(status),
            None => Ok(list),
        }
    }

    /// [`Storage::list`], but separates the objects whose stored values are damaged.
    pub(crate) async fn list_intact(
        &self,
        resource: &'static Resource,
        namespace: Option<&str>,
        options: &ListOptions,
    ) -> Result<(List, Vec<DamagedObject>), Status> {
        if let Some(fields) = &options.fields {
            fields.check(resource).map_err(|e| selector_error(&e))?;
        }
        let mut pages = Pages::new(resource, namespace, options)?;
        let is_past = pages.revision > 0;
        let read = self.read_consistency(options);
        let mut list =
            List { items: Vec::new(), revision: 0, continue_token: None, remaining: None };
        let mut damaged = Vec::new();
        loop {
            let page = self.page(&pages, read, options).await?;
            if list.revision == 0 {
                list.revision = if pages.revision > 0 { pages.revision } else { page.revision };
                pages.revision = list.revision;
                let requested = options.resource_version.unwrap_or(0);
                if requested > list.revision {
                    return Err(Status::too_large_resource_version(requested, list.revision));
                }
            }
            let objects = self.decode_all(resource, &page.kvs).await?;
            for (i, (kv, object)) in page.kvs.iter().zip(objects).enumerate() {
                if i > 0 && i.is_multiple_of(OBJECTS_PER_TURN) {
                    tokio::task::yield_now().await;
                }
                pages.after = Some(kv.key.clone());
                let object = match object {
                    Ok(object) => object,
                    Err(status) if status.inner_reason == Some(InnerReason::MissingSecretsKey) => {
                        // In a list of the past, the key may have been removed since.
                        return Err(if is_past { expired(options) } else { status });
                    }
                    Err(status) => {
                        damaged.push((kv.key.clone(), status));
                        continue;
                    }
                };
                if matches_selectors(&object, options) {
                    list.items.push(object);
                }
                if options.limit > 0 && list.items.len() as u64 >= options.limit {
                    let read_count = i as u64 + 1;
                    pages.finish(&mut list, page.count.saturating_sub(read_count), options);
                    return Ok((list, damaged));
                }
            }
            if !page.more {
                return Ok((list, damaged));
            }
        }
    }

    async fn page(
        &self,
        pages: &Pages,
        read: Read,
        options: &ListOptions,
    ) -> Result<RangeResponse, Status> {
        self.store().range(pages.range(), read).await.map_err(|error| match error {
            ReadError::Compacted { .. } => expired(options),
            error => read_error(&error),
        })
    }

    /// A local read suffices if this member has the requested revision.
    fn read_consistency(&self, options: &ListOptions) -> Read {
        match options.resource_version {
            Some(version) if version <= self.store().revision() => Read::Local,
            _ => Read::Linearizable,
        }
    }
}

/// 410 for a list of a past revision that can no longer be read. With a continue token, the client
/// gets another one for the rest of the list as it is now.
fn expired(options: &ListOptions) -> Status {
    let Some(token) = &options.continue_token else { return Status::gone(EXPIRED) };
    let mut status = Status::gone(TOKEN_EXPIRED);
    let any_prefix = "";
    if let Ok(token) = ContinueToken::read(token, any_prefix) {
        let newest = 0;
        status.metadata.continue_token = ContinueToken::new(newest, token.after).write();
    }
    status
}

/// Whether the selectors match.
pub(crate) fn matches_selectors(object: &Object, options: &ListOptions) -> bool {
    options.labels.as_ref().is_none_or(|s| s.matches(&object.meta.labels))
        && options.fields.as_ref().is_none_or(|s| s.matches(object))
}

/// The position of a list that is read from the store in pages.
struct Pages {
    prefix: String,
    /// The key of the only possible object, if a field selector requires its name.
    single_key: Option<String>,
    /// The last key that was read.
    after: Option<Bytes>,
    /// The revision of all pages; 0 until the first one was read.
    revision: u64,
    /// How many objects a page has at most; 0 means no limit.
    limit: u64,
}

/// The minimum number of objects that a page reads when selectors may skip many of them.
const MIN_PAGE_WITH_SELECTOR: u64 = 500;

impl Pages {
    fn new(
        resource: &'static Resource,
        namespace: Option<&str>,
        options: &ListOptions,
    ) -> Result<Self, Status> {
        let prefix = resource.prefix(namespace);
        let name = options.fields.as_ref().and_then(|f| f.required("metadata.name"));
        let is_unique = !resource.namespaced || namespace.is_some();
        let single_key = name.filter(|_| is_unique).map(|name| resource.key(namespace, name));
        let is_exact = options.resource_version_match == Some(VersionMatch::Exact);
        let revision = options.resource_version.filter(|_| is_exact).unwrap_or(0);
        let has_selector = options.labels.is_some() || options.fields.is_some();
        let limit = if has_selector && options.limit > 0 {
            options.limit.max(MIN_PAGE_WITH_SELECTOR)
        } else {
            options.limit
        };
        let mut pages = Self { prefix, single_key, after: None, revision, limit };
        if let Some(token) = &options.continue_token {
            let token = ContinueToken::read(token, &pages.prefix)?;
            if token.has_expired() {
                return Err(expired(options));
            }
            pages.revision = token.rev;
            pages.after = Some(Bytes::from(token.after));
        }
        Ok(pages)
    }

    fn range(&self) -> Range {
        if let Some(key) = &self.single_key {
            return Range::key(key.clone()).at(self.revision);
        }
        let first = match &self.after {
            // The smallest key after it.
            Some(after) => Bytes::from([after.as_ref(), &[0]].concat()),
            None => Bytes::from(self.prefix.clone()),
        };
        let end = Some(prefix_end(self.prefix.as_bytes()));
        Range { key: first, end, revision: self.revision, limit: self.limit, ..Range::default() }
    }

    /// Ends a chunk at the limit: sets its continue token, if objects are left.
    fn finish(&self, list: &mut List, remaining: u64, options: &ListOptions) {
        if remaining == 0 {
            return;
        }
        let after = self.after.as_deref().map(String::from_utf8_lossy).unwrap_or_default();
        list.continue_token = Some(ContinueToken::new(self.revision, after.into_owned()).write());
        let has_selector = options.labels.is_some() || options.fields.is_some();
        list.remaining = (!has_selector).then_some(remaining);
    }
}
