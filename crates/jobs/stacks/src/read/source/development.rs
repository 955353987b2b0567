//! Lets an app ignore a Compose file that only has its development services.

use pontoon_compose::{ProjectOptions, ignored_compose_file};
use pontoon_stack_types::StackVersion;

use super::SourceBuilder;
use crate::read::source_tree::SourceTree;

/// Records in the settings for the next version that such a file is ignored, and tells the user.
/// Returns whether there is one.
///
/// # Errors
/// If the project's files can't be fetched from the client.
pub async fn ignore_development_file(
    tree: &SourceTree,
    options: &ProjectOptions,
    settings: &mut StackVersion,
    builder: &mut (dyn SourceBuilder + Send),
) -> Result<bool, String> {
    if settings.app.is_none() {
        return Ok(false);
    }

    let earlier = settings.clone();
    let notice =
        tree.load(options, move |options, tree| Ok(ignored_compose_file(options, tree, &earlier)));
    let Some((notice, app)) = notice.await?.zip(settings.app.as_mut()) else { return Ok(false) };
    builder.note(&notice);
    app.ignores_compose_file = true;
    Ok(true)
}
