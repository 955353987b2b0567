//! Routes the paths that APIServices and CustomResourceDefinitions decide on, by a state that is
//! new enough.

use pontoon_apiserver::Objects;
use pontoon_model::resource::ResourceRegistry;
use pontoon_model::status::Status;

use super::ServerContext;
use crate::aggregated_target::AggregatedTarget;
use crate::metrics_group;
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

    /// The route for the answer: to an aggregated API, or else as [`Routed::settle`] finds it.
    pub(super) async fn resolve(
        self,
        shared: &ServerContext,
        path: &str,
    ) -> Result<Routed, Status> {
        let is_metrics = matches!(self.route, Some(ApiRoute::ResourceMetrics(_)));
        if !is_metrics && !self.depends_on_definitions(path) {
            return Ok(self);
        }
        let remotes = shared.aggregator.remotes().await?;
        let segments = path::segments(path).unwrap_or_default();
        let target = match Vec::from_iter(segments.iter().map(String::as_str)).as_slice() {
            ["apis", group] if remotes.has_group(group) => {
                return Ok(Routed { route: Some(ApiRoute::Group((*group).to_owned())), ..self });
            }
            ["apis", group, version, rest @ ..] => AggregatedTarget::parse(group, version, rest),
            ["openapi", "v3", "apis", group, version] => {
                AggregatedTarget::parse(group, version, &[])
            }
            _ => None,
        };
        let Some(target) = target else { return self.settle(&shared.objects, path).await };
        let mut routed = self;
        if remotes.find(&target.group, &target.version).is_none() {
            routed = routed.settle(&shared.objects, path).await?;
            if target.group == metrics_group::GROUP && remotes.has_group(&target.group) {
                routed.route = None;
            }
            if routed.route.is_some()
                || !shared.aggregator.is_registered(&target.group, &target.version).await
            {
                return Ok(routed);
            }
        }
        Ok(Routed { route: Some(ApiRoute::Aggregated(Box::new(target))), ..routed })
    }

    /// The route among the local kinds. Built-in ones wait for nothing. Others follow this
    /// manager's store, and a path is only unknown if it is so for the leader, too: another manager
    /// may have told the client that its definition is established.
    ///
    /// # Errors
    /// 503 if the definitions are not loaded yet, or an unknown path finds no leader.
    async fn settle(self, objects: &Objects, path: &str) -> Result<Routed, Status> {
        if !self.depends_on_definitions(path) {
            return Ok(self);
        }
        let registry = objects.kinds().loaded_registry().await?;
        let local = if registry.ptr_eq(&self.registry) { self } else { Routed::by(registry, path) };
        if local.is_found() {
            return Ok(local);
        }
        Ok(Routed::by(objects.kinds().newest_registry().await?, path))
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
                ApiRoute::Root
                    | ApiRoute::Groups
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
