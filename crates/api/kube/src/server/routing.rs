//! Routes the paths that CustomResourceDefinitions decide on, by a registry that is new enough.

use pontoon_apiserver::Objects;
use pontoon_model::resource::ResourceRegistry;
use pontoon_model::status::Status;

use crate::path::{self, ApiRoute};

/// A path's route, if it has one, and the registry that has decided on it.
pub(super) struct Routed {
    pub(super) registry: ResourceRegistry,
    pub(super) route: Option<ApiRoute>,
}

impl Routed {
    /// By the registry as it is, which may lack the newest definitions, or all of them.
    pub(super) fn by(registry: ResourceRegistry, path: &str) -> Routed {
        Routed { route: path::parse(&registry, path), registry }
    }

    /// The route for the answer. Built-in kinds wait for nothing. Others follow this manager's
    /// store, and a path is only unknown if it is so for the leader, too: another manager may have
    /// told the client that its definition is established.
    ///
    /// # Errors
    /// 503 if the definitions are not loaded yet, or an unknown path finds no leader.
    pub(super) async fn settle(self, objects: &Objects, path: &str) -> Result<Routed, Status> {
        if !self.depends_on_definitions(path) {
            return Ok(self);
        }
        let registry = objects.loaded_registry().await?;
        let local = if registry.ptr_eq(&self.registry) { self } else { Routed::by(registry, path) };
        if local.is_found() {
            return Ok(local);
        }
        Ok(Routed::by(objects.newest_registry().await?, path))
    }

    fn depends_on_definitions(&self, path: &str) -> bool {
        match &self.route {
            None => path.starts_with("/apis/") || path.starts_with("/openapi/v3/apis/"),
            Some(ApiRoute::Objects(target)) => target.resource.is_custom,
            Some(
                ApiRoute::GroupVersion { group, .. } | ApiRoute::OpenApiDocument { group, .. },
            ) => !group.is_empty(),
            Some(route) => matches!(
                route,
                ApiRoute::Groups
                    | ApiRoute::Group(_)
                    | ApiRoute::OpenApiV2
                    | ApiRoute::OpenApiIndex
            ),
        }
    }

    fn is_found(&self) -> bool {
        match &self.route {
            Some(ApiRoute::Objects(target)) => {
                let subresource = target.subresource.as_deref();
                subresource.is_none_or(|name| target.resource.subresource(name).is_some())
            }
            route => route.is_some(),
        }
    }
}
