//! What a stack runs, in short, for forms.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::service::StackService;
use crate::stack::Stack;

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

impl Stack {
    /// Each service with its image, the ports of its containers, its sites and its named volumes.
    #[must_use]
    pub fn outline(&self) -> Vec<Value> {
        let describe = |service: &StackService| {
            let (container, routes) =
                (&service.spec["TaskTemplate"]["ContainerSpec"], service.routes());
            let published = items(&service.spec["EndpointSpec"]["Ports"])
                .filter_map(|it| it["TargetPort"].as_u64());
            let volumes = items(&container["Mounts"]).filter(|mount| mount["Type"] == "volume");
            json!({
                "name": service.name,
                "fullName": self.full_name(&service.name),
                "image": container["Image"],
                "ports": BTreeSet::from_iter(published.chain(routes.iter().map(|route| route.port.into()))),
                "sites": Vec::from_iter(routes.iter().map(|it| json!({"host": it.host, "port": it.port}))),
                "volumes": Vec::from_iter(volumes.filter_map(|mount| mount["Source"].as_str())),
            })
        };
        self.services.iter().map(describe).collect()
    }
}
