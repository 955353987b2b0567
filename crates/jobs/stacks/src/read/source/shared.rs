//! Builds an image only once when several services use it.

use pontoon_build_wire::{BuildSummary, LocalBuild};
use pontoon_distribution::changes;
use pontoon_image::ImageReference;

use crate::read::host::StackHost;

/// The builds of one version so far.
#[derive(Default)]
pub(crate) struct FinishedBuilds(Vec<(LocalBuild, BuildSummary)>);

impl FinishedBuilds {
    pub(crate) fn add(&mut self, build: LocalBuild, summary: BuildSummary) {
        self.0.push((build, summary));
    }

    /// The result of a build with the same inputs.
    pub(crate) fn find(&self, build: &LocalBuild) -> Option<BuildSummary> {
        let is_same = |other: &LocalBuild| {
            other.order == build.order
                && other.directories == build.directories
                && other.ignored == build.ignored
                && other.hidden == build.hidden
                && other.secrets == build.secrets
        };
        self.0.iter().find(|(other, _)| is_same(other)).map(|(_, summary)| summary.clone())
    }
}

/// Gives a built image the name that a build for `repository` would have given it.
pub(crate) async fn retag(
    host: &StackHost,
    image: &str,
    repository: &str,
) -> Result<String, String> {
    let parse = |name: &str| name.parse::<ImageReference>().map_err(|why| why.to_string());
    let tag = image.rsplit(':').next().unwrap_or_default();
    let name = format!("{repository}:{tag}");
    let tagged = changes::tag(&*host.images, &parse(image)?, &parse(&name)?).await;
    tagged.map_err(|why| format!("tag the image {image}: {why}"))?;
    Ok(name)
}
