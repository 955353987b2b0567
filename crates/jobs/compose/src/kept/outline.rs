//! What a stack runs, in short, for forms and commands.

use pontoon_stack_types::requests::{ServiceOutline, SiteOutline};

use crate::app::App;
use crate::service::StackService;

impl App {
    /// Each service with its image, the ports of its containers, its sites and its named volumes.
    #[must_use]
    pub fn outline(&self) -> Vec<ServiceOutline> {
        let describe = |service: &StackService| {
            let routes = &service.spec.routes;
            let published = service.spec.endpoint.ports.iter().map(|port| port.target_port);
            let volumes =
                service.spec.mounts().filter(|mount| mount.is_volume() && !mount.source.is_empty());
            ServiceOutline {
                name: service.name.clone(),
                full_name: self.full_name(&service.name),
                image: service.spec.container.config.image.clone(),
                replicas: service.spec.mode.tasks_at_once().filter(|_| !service.spec.is_job()),
                memory_bytes: service.spec.container.resources.limits.memory_bytes,
                nano_cpus: service.spec.container.resources.limits.nano_cpus,
                ports: published.chain(routes.iter().map(|route| route.port)).collect(),
                sites: routes
                    .iter()
                    .map(|route| SiteOutline { host: route.host.clone(), port: route.port })
                    .collect(),
                volumes: volumes.map(|mount| mount.source.clone()).collect(),
                is_added_database: service.is_generated,
            }
        };
        self.services.iter().map(describe).collect()
    }
}
