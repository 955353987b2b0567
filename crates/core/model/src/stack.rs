//! What the crates below the jobs know about stacks: their names, labels and annotations. The kinds
//! `Stack` and `StackDeployment` are in `pontoon_stack_types`, so that changing them rebuilds less.

mod containers;
mod log_tail;
mod name;
mod replica;
mod summary;

pub use containers::{ContainerEngine, OriginalContainer, OriginalMount};
pub use log_tail::LogTail;
pub use name::{STACK_NAME_MAX, StackName, build_namespace, build_prefix};
pub use replica::{ANNOTATION_STACK_REPLICA, StackReplica};
pub use summary::{
    DeploymentPhase, RECIPE_KEPT, StackSummary, SummarizedBuild, is_generated_recipe,
};

/// The user who has written the files of a stack's version. The API server sets it.
pub const ANNOTATION_AUTHOR: &str = "pontoon.io/author";
/// The kinds of grants that the first commit of a newly followed repository gets without approval:
/// those that the person holds who has named the repository. The API server sets it.
pub const ANNOTATION_FIRST_COMMIT: &str = "pontoon.io/first-commit-grants";
/// Who has set variables of a stack without holding all grants. Those can name what the files of
/// others then use. The API server sets it.
pub const ANNOTATION_VARIABLES_SET_BY: &str = "pontoon.io/variables-set-by";
/// The last user who changed a stack without holding all grants. The API server sets it and never
/// removes it, because a rollback or a preview can bring back what that user stored.
pub const ANNOTATION_LIMITED_WRITER: &str = "pontoon.io/limited-writer";
/// The user who has last changed a stack's specification. The API server sets it.
pub const ANNOTATION_CHANGED_BY: &str = "pontoon.io/changed-by";
/// The label of a deployment with the name of its stack.
pub const LABEL_STACK: &str = "pontoon.io/stack";
/// The label of a preview's stack, services and Ingresses, with the name of its parent.
pub const LABEL_PREVIEW_OF: &str = "pontoon.io/preview-of";
/// The label of a ConfigMap whose keys are templates of stacks.
pub const LABEL_TEMPLATES: &str = "pontoon.io/templates";
/// Keeps a deleted stack until its services are removed.
pub const FINALIZER_SERVICES: &str = "pontoon.io/stack-services";
/// The resource on which the verb `create` allows builds. A stack's name limits that to the stack.
pub const RESOURCE_BUILDS: &str = "builds";
/// The resource on which `get`, `update` and `delete` allow pulls, pushes and deletions of images.
pub const RESOURCE_IMAGES: &str = "images";

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
