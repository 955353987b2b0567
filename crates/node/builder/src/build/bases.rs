//! Plans a build, and finds or pulls the images that the plan depends on.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_docker_types::engine::image_architecture;
use pontoon_dockerfile::{Dockerfile, Plan, PlanError, plan};
use pontoon_image::{Image, ImageReference, Phase, Progress};

use super::Build;
use crate::built::BuiltImage;
use crate::error::{BuildError, BuildResult, blocking};
use crate::events::{StepKind, StepReporter};

/// The fewest digits by which an image can be named.
const ID_DIGITS_MIN: usize = 12;

impl Build<'_> {
    pub(super) async fn plan(&mut self) -> BuildResult<Plan> {
        let dockerfile = Arc::new(Dockerfile::parse(&self.request.dockerfile)?);
        image_architecture().clone_into(&mut self.request.options.architecture);

        // Each round adds an image, and a Dockerfile names only so many.
        loop {
            let documents =
                self.images.iter().map(|(name, image)| (name.clone(), image.document.clone()));
            let documents: BTreeMap<_, _> = documents.collect();
            let (dockerfile, options) = (Arc::clone(&dockerfile), self.request.options.clone());

            match blocking(move || Ok(plan(&dockerfile, &options, &documents))).await? {
                Ok(plan) => return Ok(plan),
                Err(PlanError::Invalid(error)) => return Err(error.into()),
                Err(PlanError::NeedsImage { name, line }) => {
                    let step =
                        self.reporter.begin(format!("find {name}"), StepKind::Internal).await;
                    let found = self.base_image(&name, &step).await;
                    self.images
                        .insert(name, step.end(found).await.map_err(|error| error.at(line))?);
                }
            }
        }
    }

    async fn base_image(&self, name: &str, step: &StepReporter) -> BuildResult<BuiltImage> {
        let shared = &self.builder.0;
        let image = match self.local_image(name) {
            Some(image) if !self.request.pulls || !image.can_be_pulled() => image,
            _ => {
                let reference: ImageReference = name.parse().map_err(BuildError::new)?;
                let keychain =
                    self.client.keychain(&shared.store.fully_qualified(&reference)).await?;
                shared.images.pull_image(&reference, &keychain, pull_progress(step.clone())).await?
            }
        };

        if !image.runs_here {
            let (platform, own) = (&image.platform, image_architecture());
            return Err(BuildError::new(format!(
                "{name} is for {platform}, and this node builds for linux/{own}"
            )));
        }
        BuiltImage::of_image(&shared.store, &image).await
    }

    /// An image of this node, by its name or ID. As Docker's clients do, this takes `docker.io/a`
    /// for `a`, even if the default registry is another.
    fn local_image(&self, name: &str) -> Option<Arc<Image>> {
        let store = &self.builder.0.store;
        let short = name
            .strip_prefix("docker.io/")
            .map(|rest| rest.strip_prefix("library/").unwrap_or(rest));
        let named = [Some(name), short]
            .into_iter()
            .find_map(|name| store.get_any_platform(&name?.parse().ok()?));

        let digits = name.strip_prefix("sha256:").unwrap_or(name);
        let has_id = |image: &Arc<Image>| {
            digits.len() >= ID_DIGITS_MIN && image.id.hex().starts_with(digits)
        };
        named.or_else(|| store.images().into_iter().find(has_id))
    }
}

fn pull_progress(step: StepReporter) -> Progress {
    Progress::new(move |event| {
        if event.phase == Phase::Downloading {
            step.transfer(&event.item, event.current, event.total);
        }
    })
}
