//! Tells the attempts to deploy a commit apart. Pure.

use pontoon_image::Digest;
use pontoon_stack_types::{GitSource, StackVersion};
use serde_json::json;

/// A build that has failed is repeated when the stack's settings change. One that has succeeded is
/// not, so that a rollback lasts.
pub(crate) fn attempt(git: &GitSource, commit: &str, failed_with: Option<&StackVersion>) -> String {
    let settings =
        failed_with.map(|version| json!([version.variables, version.domains, version.app]));
    let source = GitSource { secret_name: String::new(), poll_seconds: None, ..git.clone() };
    let key = json!([source, commit, settings]);
    Digest::of(key.to_string().as_bytes()).short()
}
