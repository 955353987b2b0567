//! Asks a manager before volumes are removed, because a node only knows its own containers.

use std::collections::BTreeMap;
use std::time::Duration;

use pontoon_docker_swarm::SwarmState;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_model::names::LABEL_DOCKER_STACK;
use pontoon_mounts::NamedVolume;
use pontoon_volumes::needs::NodeDeletion;

use super::with_volumes;
use crate::server::DockerServer;

/// `docker run` works without a manager, and so must the removal of its volumes.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// What the cluster needs of this node's volumes.
pub(super) enum ClusterNeeds {
    /// The reasons, by the names of the volumes.
    Known(BTreeMap<String, String>),
    /// No manager has answered, for this reason. Any volume of a stack may then be needed.
    Unknown(String),
}

impl ClusterNeeds {
    pub(super) async fn ask(server: &DockerServer, request: NodeDeletion) -> DockerResult<Self> {
        let has_record = match request.name.clone() {
            Some(name) => with_volumes(server, move |all| all.mark(&name)).await?.is_some(),
            None => true,
        };
        if !has_record || server.host.swarm_membership().state == SwarmState::Inactive {
            return Ok(Self::Known(BTreeMap::new()));
        }
        Ok(match tokio::time::timeout(ANSWER_TIMEOUT, server.host.needed_volumes(request)).await {
            Ok(Ok(reasons)) => Self::Known(reasons),
            Ok(Err(error)) => Self::Unknown(error.message),
            Err(_) => Self::Unknown("the request timed out".to_owned()),
        })
    }

    pub(super) fn refusal(&self, volume: &NamedVolume) -> Option<DockerError> {
        let name = &volume.name;
        match self {
            Self::Known(reasons) => {
                Some(DockerError::conflict(format!("remove {name}: {}", reasons.get(name)?)))
            }
            Self::Unknown(why) => {
                let stack = volume.labels.get(LABEL_DOCKER_STACK)?;
                Some(DockerError::unavailable(format!(
                    "remove {name}: can't ask a manager whether the stack {stack} needs this \
                     volume: {why}; try again when `pontoon status` shows a leader"
                )))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use pontoon_mounts::NamedVolumes;

    use super::*;

    #[test]
    fn without_a_manager_only_the_volumes_of_stacks_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = NamedVolumes::new(dir.path());
        let none = BTreeMap::new();
        let of_stack = BTreeMap::from([(LABEL_DOCKER_STACK.to_owned(), "shop".to_owned())]);
        let needs = ClusterNeeds::Unknown("no leader".to_owned());

        assert!(needs.refusal(&volumes.ensure("own", &none, &none).unwrap()).is_none());
        let refusal = needs.refusal(&volumes.ensure("data", &none, &of_stack).unwrap()).unwrap();
        assert!(refusal.message.contains("the stack shop"), "{}", refusal.message);
    }
}
