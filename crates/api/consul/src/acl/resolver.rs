//! Resolves a token's secret to its permissions.
//!
//! Results are cached until any ACL changes, which one local read of a version key detects. A token
//! that is unknown here may have just been created on another server, so the lookup is repeated
//! after catching up with the leader.

use std::collections::HashMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use pontoon_store::{Range, Read, Store};

use super::record::{ANONYMOUS_ACCESSOR, AclRole, AclToken, Grants, Policy};
use super::state::AclSnapshot;
use super::{DefaultAccess, PolicyAuthorizer, Rules, node_identity, service_identity};
use crate::error::ApiError;
use crate::keyspace::ACL_VERSION;
use crate::permission::{Authorizer, TokenAuthorizer, TokenResolveError, TokenResolver};

/// The limit on cached tokens. A full cache is cleared.
const CACHE_MAX: usize = 4096;

/// Resolves tokens.
pub(crate) struct AclResolver {
    store: Store,
    datacenter: String,
    cache: Mutex<TokenCache>,
    /// Held while catching up with the leader, so that invalid tokens cause one request at a time.
    catching_up: tokio::sync::Mutex<()>,
}

/// Authorizers by secret, for one version of the ACLs.
#[derive(Default)]
struct TokenCache {
    /// This version; `None` before the first read.
    version: Option<u64>,
    /// Whether ACLs are disabled in this version.
    is_disabled: bool,
    by_secret: HashMap<String, CachedAuthorizer>,
}

#[derive(Clone)]
struct CachedAuthorizer {
    authz: Arc<TokenAuthorizer>,
    /// When the token expires, if ever.
    expires: Option<Timestamp>,
}

impl TokenCache {
    /// The authorizer of a token in this version of the ACLs, if it is cached.
    fn find(&self, version: u64, secret: &str) -> Option<Arc<TokenAuthorizer>> {
        let cached = self.by_secret.get(secret).filter(|_| self.version == Some(version))?;
        let is_valid = cached.expires.is_none_or(|expires| Timestamp::now() < expires);
        is_valid.then(|| Arc::clone(&cached.authz))
    }

    fn insert(&mut self, version: u64, secret: &str, cached: CachedAuthorizer) {
        if self.version != Some(version) || self.by_secret.len() >= CACHE_MAX {
            *self = TokenCache { version: Some(version), ..TokenCache::default() };
        }
        self.by_secret.insert(secret.to_owned(), cached);
    }
}

impl AclResolver {
    pub(crate) fn new(store: Store, datacenter: String) -> AclResolver {
        AclResolver { store, datacenter, cache: Mutex::default(), catching_up: Default::default() }
    }

    fn lock(&self) -> MutexGuard<'_, TokenCache> {
        self.cache.lock()
    }

    async fn acl_version(&self) -> Result<u64, ApiError> {
        let response = self.store.range(Range::key(ACL_VERSION), Read::Local).await?;
        Ok(response.kvs.first().map_or(0, |kv| kv.mod_revision))
    }

    /// The authorizer of a token; `None` while ACLs are disabled.
    async fn authorizer(&self, secret: &str) -> Result<Option<Arc<TokenAuthorizer>>, ApiError> {
        let version = self.acl_version().await?;
        {
            let cache = self.lock();
            if cache.is_disabled && cache.version == Some(version) {
                return Ok(None);
            }
            if let Some(found) = cache.find(version, secret) {
                return Ok(Some(found));
            }
        }
        // The second attempt is for a token that this server does not know yet.
        let mut _catching_up = None;
        for read in [Read::Local, Read::Linearizable] {
            if read == Read::Linearizable {
                _catching_up = Some(self.catching_up.lock().await);
            }
            let snapshot = AclSnapshot::read(&self.store, read).await?;
            let Some(default_policy) = snapshot.default_policy().await? else {
                *self.lock() = TokenCache {
                    version: Some(snapshot.version),
                    is_disabled: true,
                    ..TokenCache::default()
                };
                return Ok(None);
            };
            if let Some(cached) = self.load(&snapshot, secret, default_policy.into()).await? {
                let authz = Arc::clone(&cached.authz);
                self.lock().insert(snapshot.version, secret, cached);
                return Ok(Some(authz));
            }
        }
        Err(ApiError::AclNotFound)
    }

    /// Reads a token and builds its authorizer; `None` if no token has this secret.
    async fn load(
        &self,
        snapshot: &AclSnapshot,
        secret: &str,
        default_access: DefaultAccess,
    ) -> Result<Option<CachedAuthorizer>, ApiError> {
        let token = match secret {
            // The anonymous token has no permissions until it is stored.
            "" => {
                Some(snapshot.token(ANONYMOUS_ACCESSOR).await?.unwrap_or_else(AclToken::anonymous))
            }
            secret => snapshot.by_secret(secret).await?,
        };
        let Some(token) = token else { return Ok(None) };
        let mut rules = Vec::new();
        self.add_rules(snapshot, &token.grants, &mut rules).await?;
        for id in &token.roles {
            if let Some(role) = snapshot.get::<AclRole>(*id).await? {
                self.add_rules(snapshot, &role.grants, &mut rules).await?;
            }
        }
        let authorizer = PolicyAuthorizer::new(&rules, default_access);
        let authz = Arc::new(TokenAuthorizer { accessor: token.accessor, authorizer });
        Ok(Some(CachedAuthorizer { authz, expires: token.expires }))
    }

    /// Adds the rules of policies and identities to `all_rules`.
    async fn add_rules(
        &self,
        snapshot: &AclSnapshot,
        grants: &Grants,
        all_rules: &mut Vec<Rules>,
    ) -> Result<(), ApiError> {
        let is_valid_here = |datacenters: &[String]| {
            datacenters.is_empty() || datacenters.contains(&self.datacenter)
        };
        for id in &grants.policies {
            let policy = snapshot.get::<Policy>(*id).await?;
            if let Some(policy) = policy.filter(|policy| is_valid_here(&policy.datacenters)) {
                // An unreadable policy might deny something, so the whole token fails.
                let rules = Rules::parse(&policy.rules);
                all_rules.push(rules.map_err(|error| ApiError::Failed(error.to_string()))?);
            }
        }
        for identity in &grants.service_identities {
            if is_valid_here(&identity.datacenters) {
                let rules = service_identity(&identity.service_name);
                all_rules.push(rules.map_err(|error| ApiError::Failed(error.to_string()))?);
            }
        }
        for identity in &grants.node_identities {
            if identity.datacenter == self.datacenter {
                let rules = node_identity(&identity.node_name);
                all_rules.push(rules.map_err(|error| ApiError::Failed(error.to_string()))?);
            }
        }
        Ok(())
    }
}

impl TokenResolver for AclResolver {
    fn resolve<'a>(
        &'a self,
        token: &'a str,
    ) -> BoxFuture<'a, Result<Option<Arc<dyn Authorizer>>, TokenResolveError>> {
        Box::pin(async move {
            match self.authorizer(token).await {
                Ok(found) => Ok(found.map(|authz| authz as Arc<dyn Authorizer>)),
                Err(ApiError::AclNotFound) => Err(TokenResolveError::AclNotFound),
                Err(error) => Err(TokenResolveError::Unreadable(error.to_string())),
            }
        })
    }
}
