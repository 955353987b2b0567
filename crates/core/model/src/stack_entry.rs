//! Who may enter the tasks of a stack. Whoever may change the stack can run any command with its
//! data, and so needs no role for its pods.

use k8s_openapi::api::core::v1::Pod;

use crate::docker::{self, ContainerSettings};
use crate::names::{ANNOTATION_CONTAINER, LABEL_DOCKER_STACK};
use crate::stack::StackName;

/// The stack that a pod names. Any pod can name any stack: only its owners prove that.
#[must_use]
pub fn named_stack(pod: &Pod) -> Option<StackName> {
    let settings: ContainerSettings =
        docker::annotation(pod.metadata.annotations.as_ref(), ANNOTATION_CONTAINER)?;
    let label = settings.labels.get(LABEL_DOCKER_STACK)?;
    StackName::of_label(pod.metadata.namespace.as_deref()?, label)
}
