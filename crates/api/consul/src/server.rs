//! The state of the HTTP server, and the permissions of requests.

use std::sync::Arc;

use pontoon_store::{Leadership, Range, Read, Store};
use tokio::sync::{Semaphore, watch};

use crate::acl::{AclResolver, Secret};
use crate::anonymous_quota::AnonymousQuota;
use crate::caller::{Caller, CallerPolicy};
use crate::catalog::blocking_queries::BlockingQueries;
use crate::catalog::cache::CatalogCache;
use crate::catalog::state::Catalog;
use crate::cluster::ClusterBackend;
use crate::endpoint_authorizer::EndpointAuthorizer;
use crate::error::ApiError;
use crate::keyspace::ACL_VERSION;
use crate::memory_quota::MemoryQuotas;
use crate::operator::health_history::HealthHistory;
use crate::permission::{Authorizer, ManageAll, RouteAcl, TokenResolver};

/// The settings of a server.
#[derive(Clone, Debug)]
pub struct ConsulSettings {
    /// The name of the only datacenter.
    pub datacenter: String,
    /// The name of the server's own node. The endpoints of agents are about this node, unless a
    /// worker has forwarded the request.
    pub node: String,
}

/// Serves Consul's API. Cheap to clone.
#[derive(Clone)]
pub struct ConsulServer {
    pub(crate) inner: Arc<ConsulServerInner>,
}

pub(crate) struct ConsulServerInner {
    pub(crate) store: Store,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) cluster: Arc<dyn ClusterBackend>,
    pub(crate) resolver: Arc<dyn TokenResolver>,
    /// The authorizer of all requests while ACLs are disabled.
    manage_all: Arc<dyn Authorizer>,
    pub(crate) settings: ConsulSettings,
    pub(crate) catalog: CatalogCache,
    pub(crate) blocking_queries: BlockingQueries,
    pub(crate) health_history: HealthHistory,
    /// Limits snapshots to one at a time, since each is copied in memory.
    pub(crate) snapshot_permits: Arc<Semaphore>,
    pub(crate) memory_quotas: MemoryQuotas,
    pub(crate) anonymous_quota: AnonymousQuota,
}

impl ConsulServer {
    /// A server for this store. Every manager must also run [`ConsulServer::background_tasks`],
    /// and the leader [`ConsulServer::leader_tasks`].
    #[must_use]
    pub fn new(
        store: Store,
        cluster: Arc<dyn ClusterBackend>,
        settings: ConsulSettings,
    ) -> ConsulServer {
        let resolver = AclResolver::new(store.clone(), settings.datacenter.clone());
        ConsulServer::with_resolver(store, cluster, Arc::new(resolver), settings)
    }

    /// A server that finds the permissions of tokens with `resolver`.
    pub(crate) fn with_resolver(
        store: Store,
        cluster: Arc<dyn ClusterBackend>,
        resolver: Arc<dyn TokenResolver>,
        settings: ConsulSettings,
    ) -> ConsulServer {
        let leadership = store.leadership();
        let inner = ConsulServerInner {
            store,
            leadership,
            cluster,
            resolver,
            manage_all: Arc::new(ManageAll),
            settings,
            catalog: CatalogCache::default(),
            blocking_queries: BlockingQueries::default(),
            health_history: HealthHistory::default(),
            snapshot_permits: Arc::new(Semaphore::new(1)),
            memory_quotas: MemoryQuotas::default(),
            anonymous_quota: AnonymousQuota::default(),
        };
        ConsulServer { inner: Arc::new(inner) }
    }

    /// What the caller is permitted where no ACL rule applies.
    pub(crate) fn caller_policy(&self, caller: Caller) -> Arc<CallerPolicy> {
        Arc::new(CallerPolicy { caller, cluster: Arc::clone(&self.inner.cluster) })
    }

    /// Returns the catalog and its revision.
    pub(crate) async fn catalog(&self, read: Read) -> Result<(Arc<Catalog>, u64), ApiError> {
        let inner = &self.inner;
        inner.catalog.get(&inner.store, &*inner.cluster, read).await
    }

    /// Resolves the token of a request to an endpoint. Public endpoints ignore it.
    pub(crate) async fn resolve_authz(
        &self,
        acl: RouteAcl,
        token: &Secret,
        caller_policy: &Arc<CallerPolicy>,
    ) -> Result<EndpointAuthorizer, ApiError> {
        let manage_all = || Arc::clone(&self.inner.manage_all);
        if acl == RouteAcl::Public {
            // Only transactions compare the version, and none of these endpoints has one.
            let unused_version = 0;
            return Ok(EndpointAuthorizer::new(manage_all(), acl, unused_version, caller_policy));
        }
        // The version is read before the permissions, so that these are at least as new.
        let version_key = self.inner.store.range(Range::key(ACL_VERSION), Read::Local).await?;
        let acl_version = version_key.kvs.first().map_or(0, |kv| kv.mod_revision);
        // None while ACLs are disabled.
        let token_authz = self.inner.resolver.resolve(token.reveal()).await?;
        if token_authz.is_none() && caller_policy.caller.needs_acls() {
            let advice = "other hosts can reach this API (--client-addr), so it requires ACLs. Run \
                          `pontoon acl enable` on a manager, with --default-policy allow if your \
                          clients can't send tokens";
            return Err(ApiError::DeniedBecause(advice.to_owned()));
        }
        Ok(EndpointAuthorizer::new(
            token_authz.unwrap_or_else(manage_all),
            acl,
            acl_version,
            caller_policy,
        ))
    }

    /// Waits until this server's copy of the store is current, since stale ACLs must not allow a
    /// write.
    pub(crate) async fn catch_up(&self) -> Result<(), ApiError> {
        // A linearizable read of any key waits for that. The value is not needed.
        self.inner.store.range(Range::key(ACL_VERSION), Read::Linearizable).await?;
        Ok(())
    }
}
