//! The events of what clients do.

use std::collections::BTreeMap;

use pontoon_docker_types::events::DockerEvent;

use crate::containers::FoundContainer;
use crate::engine::Engine;

/// Records what a client has done with a container.
pub fn record_event(
    engine: &Engine,
    found: &FoundContainer,
    action: &str,
    further: &[(&str, &str)],
) {
    let (image, labels) = match found {
        FoundContainer::Own(container) => {
            container.read(|record| (record.image.clone(), record.request.config().labels))
        }
        FoundContainer::Other(container) => (container.image.clone(), container.labels.clone()),
    };
    let mut attributes: BTreeMap<String, String> = labels;
    let name = found.name();
    let own = [("image", image.as_str()), ("name", name.as_str())];
    let all = own.iter().chain(further);
    attributes.extend(all.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
    engine.events.record(DockerEvent::local("container", action, found.id(), attributes));
}

/// Records what a client has done with a named volume.
pub fn record_volume_event(engine: &Engine, action: &str, name: &str) {
    let attributes = BTreeMap::from([("driver".to_owned(), "local".to_owned())]);
    engine.events.record(DockerEvent::local("volume", action, name, attributes));
}
