//! What a stack runs, in short, for forms.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::app::App;
use crate::service::StackService;

impl App {
    /// Each service with its image, the ports of its containers, its sites and its named volumes.
    #[must_use]
    pub fn outline(&self) -> Vec<Value> {
        let describe = |service: &StackService| {
            let routes = &service.spec.routes;
            let published = service.spec.endpoint.ports.iter().map(|port| port.target_port);
            let volumes =
                service.spec.mounts().filter(|mount| mount.is_volume() && !mount.source.is_empty());
            json!({
                "name": service.name,
                "fullName": self.full_name(&service.name),
                "image": service.spec.container.config.image,
                "ports": BTreeSet::from_iter(published.chain(routes.iter().map(|route| route.port))),
                "sites": Vec::from_iter(routes.iter().map(|it| json!({"host": it.host, "port": it.port}))),
                "volumes": Vec::from_iter(volumes.map(|mount| &mount.source)),
            })
        };
        self.services.iter().map(describe).collect()
    }
}
