//! Plans a build, with the images that the plan depends on.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_docker_types::engine::image_architecture;
use pontoon_dockerfile::{Dockerfile, Plan, PlanError, plan};
use pontoon_image::{Phase, Progress};

use super::Build;
use crate::built::BuiltImage;
use crate::error::{BuildError, BuildResult, blocking};
use crate::events::{StepKind, StepReporter};
use crate::finder::ImageFinder;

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
        let finder = ImageFinder {
            host: &*shared.images,
            store: &shared.store,
            client: self.client,
            scope: &self.request.scope,
            pulls: self.request.pulls,
        };
        let progress = || pull_progress(step.clone());
        let kept = finder.find_kept(name, &self.request.kept_bases, progress()).await?;
        let image = match &kept {
            Some(kept) => Arc::clone(&kept.image),
            None => finder.find(name, progress()).await?,
        };

        if !image.runs_here {
            let (platform, own) = (&image.platform, image_architecture());
            return Err(BuildError::new(format!(
                "{name} is for {platform}, and this node builds for linux/{own}"
            )));
        }
        let mut base = BuiltImage::of_image(&shared.store, &image).await?;
        if let Some(kept) = kept {
            base.base_images.insert(kept.tag, kept.digest);
        } else if image.can_be_pulled() && !name.contains('@') && image.reference.digest().is_none()
        {
            base.base_images.insert(image.reference.to_string(), image.target().to_string());
        }
        Ok(base)
    }
}

fn pull_progress(step: StepReporter) -> Progress {
    Progress::new(move |event| {
        if event.phase == Phase::Downloading {
            step.transfer(&event.item, event.current, event.total);
        }
    })
}
