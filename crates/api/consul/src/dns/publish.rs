//! Publishes the rows for DNS, the data from which nodes answer queries. Managers compute them
//! whenever the catalog changes, not when a query arrives.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use pontoon_backoff::{Backoff, Schedule};
use pontoon_store::{EventBatch, Range, Read, StoreWatch, WatchError, WatchRequest};
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::queries::{DnsQueries, PermittedQuery};
use super::rows::{DnsRows, RowSources};
use crate::catalog::state::Catalog;
use crate::cluster::MemberState;
use crate::error::ApiError;
use crate::keyspace::{ACL, CATALOG, QUERIES};
use crate::permission::{Authorizer, ManageAll, Permission, TokenResolveError};
use crate::prepared::PreparedQuery;
use crate::server::ConsulServer;

/// The back-off after a failure doubles from the first to the maximum.
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(50), Duration::from_secs(5));
/// All rows are recomputed after this time if permissions were unavailable, or the token of a
/// prepared query may have expired. Consul caches policies for as long.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// Grants nothing.
struct DenyAll;

impl Authorizer for DenyAll {
    fn allows(&self, _: Permission<'_>) -> bool {
        false
    }
}

/// Rows, with the state that they were computed from. The next ones are derived from these, unless
/// permissions have changed: then all rows are computed again.
struct ComputedRows {
    rows: DnsRows,
    /// The rows include all changes of the catalog and of prepared queries up to this revision.
    revision: u64,
    /// They reflect the permissions at this revision, at which all rows were last computed.
    permissions_revision: u64,
    /// When all rows were last computed.
    all_computed_at: Instant,
    /// Whether the permissions of all tokens were available.
    has_permissions: bool,
    catalog: Arc<Catalog>,
    queries: Arc<DnsQueries>,
    /// Whether prepared queries have changed since.
    queries_changed: bool,
    /// The names of the managers that are alive.
    servers: Vec<String>,
}

/// Publishes rows; `None` until they are known.
type RowsSender = watch::Sender<Option<Arc<DnsRows>>>;

impl ConsulServer {
    /// Publishes the rows for DNS until the future is dropped. After a failure the last ones stay
    /// in use.
    pub(crate) fn publish_dns(self, published: RowsSender) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut backoff = BACKOFF.start();
            loop {
                match self.follow_catalog(&published, &mut backoff).await {
                    // The watch was closed because of too many changes.
                    Ok(()) => {}
                    Err(error) => {
                        tracing::warn!(%error, "cannot compute the rows of Consul's DNS; the last ones stay in use");
                    }
                }
                tokio::time::sleep(backoff.next_delay()).await;
            }
        })
    }

    /// Publishes the rows after each change. Resets the back-off when that has succeeded. Returns
    /// `Ok` when a watch was closed.
    async fn follow_catalog(
        &self,
        published: &RowsSender,
        backoff: &mut Backoff,
    ) -> Result<(), ApiError> {
        let inner = &self.inner;
        let mut cluster_changes = inner.cluster.catalog_changes();
        let from = inner.store.revision() + 1;
        let watch = |prefix| {
            let watch = inner.store.watch(WatchRequest::prefix(prefix).from(from));
            watch.map_err(|error| ApiError::Failed(error.to_string()))
        };
        let (mut catalog, mut queries, mut acl) = (watch(CATALOG)?, watch(QUERIES)?, watch(ACL)?);
        // This copy of the store may be stale at first. The linearizable read waits until it is
        // current. Until then, nodes use the rows that they remember from the last run.
        let mut read = Read::Linearizable;
        let mut last: Option<ComputedRows> = None;
        loop {
            cluster_changes.mark_unchanged();
            let began = Instant::now();
            let computed = self.compute_rows(read, last.take(), &mut queries).await?;
            let Some(mut current) = computed else { return Ok(()) };
            read = Read::Local;
            published.send_if_modified(|rows| replace_if_changed(rows, &mut current.rows));
            backoff.reset();
            // Limits the load to half a CPU, however often something changes.
            tokio::time::sleep(began.elapsed()).await;
            let mut permissions_changed = false;
            let may_expire = !current.has_permissions || !current.queries.by_id.is_empty();
            // No watch reports the managers' liveness, so the rows are checked in any case.
            let since = if may_expire { current.all_computed_at } else { began };
            let still_open = tokio::select! {
                // Permissions first: other changes reuse those that were resolved before.
                biased;
                still_open = changed_after(&mut acl, current.permissions_revision) => {
                    permissions_changed = true;
                    still_open
                }
                () = tokio::time::sleep_until(since + REFRESH_INTERVAL) => {
                    permissions_changed = may_expire;
                    Ok(true)
                }
                still_open = changed_after(&mut catalog, current.revision) => still_open,
                still_open = changed_after(&mut queries, current.revision) => {
                    current.queries_changed = true;
                    still_open
                }
                changed = cluster_changes.changed() => match changed {
                    Ok(()) => Ok(true),
                    Err(_) => Err(ApiError::failed("the node has stopped")),
                },
            };
            if !still_open? {
                return Ok(());
            }
            // Without the last rows, all are computed again.
            last = (!permissions_changed).then_some(current);
        }
    }

    /// Computes the rows: all of them, or only what has changed since the last ones. `query_watch`
    /// watches prepared queries. Returns `None` if it was closed.
    async fn compute_rows(
        &self,
        read: Read,
        last: Option<ComputedRows>,
        query_watch: &mut StoreWatch,
    ) -> Result<Option<ComputedRows>, ApiError> {
        let inner = &self.inner;
        let revision = inner.store.revision();
        let (catalog, catalog_revision) = self.catalog(read).await?;
        let anonymous = self.authz_for("").await;
        let mut has_permissions = anonymous.is_some();
        let anonymous = anonymous.unwrap_or_else(|| Arc::new(DenyAll));
        let servers = inner.cluster.servers().into_iter();
        let servers = servers.filter(|member| member.state == MemberState::Alive);
        let servers: Vec<_> = servers.map(|member| member.name).collect();
        // Rows that were hidden for lack of permissions are not among the catalog's changes.
        let is_usable = |last: &ComputedRows| {
            last.servers == servers && last.has_permissions && has_permissions
        };
        let last = last.filter(is_usable);
        // Queries must be as new as the catalog.
        let Some(queries_changed) = has_changed(query_watch, catalog_revision).await? else {
            return Ok(None);
        };
        let queries = match &last {
            Some(last) if !last.queries_changed && !queries_changed => Arc::clone(&last.queries),
            _ => {
                let (queries, has_all) = self.permitted_queries(&anonymous).await?;
                has_permissions &= has_all;
                Arc::new(queries)
            }
        };
        let sources = RowSources {
            catalog: &catalog,
            queries: &queries,
            authz: &*anonymous,
            servers: &servers,
            local_node: &inner.settings.node,
        };
        let (rows, permissions_revision, all_computed_at) = match last {
            Some(mut last) => {
                last.rows.update(&last.catalog, &last.queries, &sources);
                (last.rows, last.permissions_revision, last.all_computed_at)
            }
            None => (DnsRows::of(&sources), revision, Instant::now()),
        };
        Ok(Some(ComputedRows {
            rows,
            revision,
            permissions_revision,
            all_computed_at,
            has_permissions,
            catalog,
            queries,
            queries_changed: false,
            servers,
        }))
    }

    /// Reads the prepared queries with their permissions. Also returns whether all of these were
    /// available.
    async fn permitted_queries(
        &self,
        anonymous: &Arc<dyn Authorizer>,
    ) -> Result<(DnsQueries, bool), ApiError> {
        let response = self.inner.store.range(Range::prefix(QUERIES), Read::Local).await?;
        let (mut queries, mut has_all) = (Vec::with_capacity(response.kvs.len()), true);
        for query in PreparedQuery::readable(&response.kvs) {
            let authz = match query.token() {
                "" => Some(Arc::clone(anonymous)),
                token => self.authz_for(token).await,
            };
            has_all &= authz.is_some();
            let authz = authz.unwrap_or_else(|| Arc::new(DenyAll));
            queries.push(PermittedQuery { query, authz });
        }
        Ok((DnsQueries::new(queries.into_iter(), &self.inner.settings.node), has_all))
    }

    /// The authorizer of a token for DNS; `None` if its permissions are unavailable.
    async fn authz_for(&self, token: &str) -> Option<Arc<dyn Authorizer>> {
        match self.inner.resolver.resolve(token).await {
            Ok(authz) => Some(authz.unwrap_or_else(|| Arc::new(ManageAll))),
            Err(TokenResolveError::AclNotFound) => Some(Arc::new(DenyAll)),
            Err(error) => {
                // Permissions may have been revoked, so nothing is readable.
                let token_name =
                    if token.is_empty() { "the anonymous token" } else { "a prepared query" };
                tracing::warn!(%error, "Consul's DNS hides what {token_name} can read, because its permissions are unavailable");
                None
            }
        }
    }
}

/// Replaces the published rows with the current ones. Returns whether they differ. Afterwards both
/// share what is the same, which makes the next comparison cheap.
fn replace_if_changed(published: &mut Option<Arc<DnsRows>>, current: &mut DnsRows) -> bool {
    if let Some(published) = published {
        *current = current.sharing(published);
        if **published == *current {
            return false;
        }
    }
    *published = Some(Arc::new(current.clone()));
    true
}

/// Whether there were changes since the last call, up to a revision that the store has reached.
/// `None` if the watch was closed.
async fn has_changed(watch: &mut StoreWatch, revision: u64) -> Result<Option<bool>, ApiError> {
    let mut found_changes = false;
    while watch.progress() < revision {
        match changed_after(watch, 0).now_or_never() {
            Some(Ok(true)) => found_changes = true,
            Some(Ok(false)) => return Ok(None),
            Some(Err(error)) => return Err(error),
            // The watch is notified shortly after a commit.
            None => yield_now().await,
        }
    }
    Ok(Some(found_changes))
}

/// Waits for a change after a revision. Returns whether the watch is still open.
async fn changed_after(watch: &mut StoreWatch, revision: u64) -> Result<bool, ApiError> {
    loop {
        match watch.next().await {
            Some(Ok(EventBatch { revision: changed, .. })) if changed <= revision => {}
            Some(Ok(_)) => return Ok(true),
            Some(Err(WatchError::Lagged { .. } | WatchError::Compacted { .. })) => {
                return Ok(false);
            }
            None => return Err(ApiError::failed("the store has stopped")),
        }
    }
}
