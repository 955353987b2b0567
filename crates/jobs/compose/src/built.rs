//! The images that are built for services.
//!
//! A new image under an old name restarts no task, and leaves nothing to roll back to. So each build
//! also gets a tag of its own, which has its ID, and the service runs that.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use pontoon_docker_types::app::{LABEL_IMAGE, LABEL_SIDECARS};
use pontoon_http::percent::{encode, encode_path};
use pontoon_model::docker::DockerPlatform;
use pontoon_model::stack::{StackVersion, VARIABLE_COMMIT};
use pontoon_recipe::BuildInputs;
use serde_json::{Value, json};

use crate::app::{App, label_filter};
use crate::engine::DockerEngine;
use crate::error::{ComposeError, ComposeResult};
use crate::service::{BuildSource, NO_SOURCE, ServiceBuild, StackService};

/// The beginning of the tag of a build.
const TAG_PREFIX: &str = "build-";

/// An image to build.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageBuild {
    pub service: String,
    pub image: String,
    /// It has no [`BuildSource::Service`].
    pub build: ServiceBuild,
    pub inputs: BuildInputs,
    /// The files that have variables or secrets of any service.
    pub private_files: BTreeSet<PathBuf>,
    /// For an app with only workers, what a generated Dockerfile runs instead of a web server.
    pub worker_command: Option<String>,
}

impl ImageBuild {
    /// The paths of the private files that are in the build's context.
    #[must_use]
    pub fn private_paths(&self) -> Vec<String> {
        let context = &self.build.context;
        let inside = self.private_files.iter().flat_map(|path| path.strip_prefix(context));
        inside.map(|path| path.display().to_string()).collect()
    }
}

fn inputs_of(service: &StackService) -> BuildInputs {
    let config = &service.spec.container.config;
    let variables = config.env.iter().filter_map(|line| line.split_once('='));
    let volumes = config.mounts.iter().filter(|mount| mount.is_volume());
    let published = match &service.spec.endpoint.ports[..] {
        [only] => Some(only.target_port),
        _ => None,
    };
    let routed = service.spec.routes.first().map(|route| route.port);
    BuildInputs {
        port: routed.or(published).or(service.exposed_port),
        volumes: volumes.map(|mount| mount.target.clone()).collect(),
        variables: variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
    }
}

/// Tells the program its commit, unless the file sets that variable.
fn set_commit(service: &mut StackService, commit: &str) {
    let is_id = !commit.is_empty() && commit.chars().all(|digit| digit.is_ascii_hexdigit());
    let lines = &mut service.spec.container.config.env;
    let mut names = lines.iter().filter_map(|line| line.split('=').next());
    let is_set = names.any(|name| name == VARIABLE_COMMIT)
        || service.variables.contains_key(VARIABLE_COMMIT);

    if is_id && !is_set {
        lines.push(format!("{VARIABLE_COMMIT}={commit}"));
    }
}

/// The name without its tag.
fn repository(image: &str) -> &str {
    image.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(image, |(name, _)| name)
}

/// Whether the cluster or a registry has an image.
async fn exists(engine: &DockerEngine, image: &str) -> bool {
    let path = format!("{}/json", encode_path(image));
    engine.get(&format!("/images/{path}")).await.is_ok()
        || engine
            .get(&format!("/distribution/{path}"))
            .await
            .err()
            .is_none_or(|why| why.is_about_loaded_image())
}

impl App {
    /// The images to build, each after those that it uses: all of them, or those that are missing.
    ///
    /// # Errors
    /// If the field `build` of one of them is invalid.
    pub async fn builds(
        &self,
        engine: &DockerEngine,
        wants_all: bool,
    ) -> Result<Vec<ImageBuild>, ComposeError> {
        let mut builds = Vec::new();
        for service in self.containers().filter(|service| service.build.is_some()) {
            // A registry may have the image, and show it only to the credentials of the service.
            let image = service.image();
            if wants_all || (!image.contains('/') && !exists(engine, image).await) {
                self.add_build(service, &mut builds, self.declared.len())?;
            }
        }
        Ok(builds)
    }

    /// All images to build, each after those that it uses.
    ///
    /// # Errors
    /// If the field `build` of one of them is invalid.
    pub fn all_builds(&self) -> Result<Vec<ImageBuild>, ComposeError> {
        let mut builds = Vec::new();
        for service in self.containers() {
            self.add_build(service, &mut builds, self.declared.len())?;
        }
        Ok(builds)
    }

    /// The images of the services that are not built.
    #[must_use]
    pub fn pulled_images(&self) -> Vec<String> {
        let pulled = self.containers().filter(|service| service.build.is_none());
        pulled.map(|service| service.image().to_owned()).collect()
    }

    /// Lets the services of a kept stack run their builds, on nodes of that architecture.
    pub(crate) fn use_builds(&mut self, version: &StackVersion) -> ComposeResult<()> {
        let all = self.services.iter_mut().chain(&mut self.sidecars);
        for service in all.filter(|service| service.build.is_some()) {
            let (_, built) = version.build_of(&service.name).ok_or_else(|| {
                let name = &service.name;
                ComposeError::new(format!(
                    "the service {name} has no image yet; `pontoon deploy` builds it"
                ))
            })?;
            service.set_image(&built.image);
            set_commit(service, &built.commit);

            let platforms = &mut service.spec.placement.platforms;
            if platforms.is_empty() {
                let architecture = built.architecture.clone();
                platforms.push(DockerPlatform { architecture, os: "linux".to_owned() });
            }
        }
        Ok(())
    }

    /// Lets services run the images that they have run before, whatever their tags name now.
    pub(crate) fn use_images(&mut self, images: &BTreeMap<String, String>) {
        for service in self.services.iter_mut().chain(&mut self.sidecars) {
            if let Some(image) = images.get(&service.name) {
                // The label keeps the name that the file has.
                service.spec.container.config.image.clone_from(image);
            }
        }
    }

    fn add_build(
        &self,
        service: &StackService,
        builds: &mut Vec<ImageBuild>,
        depth_left: usize,
    ) -> ComposeResult<()> {
        let error = |why: String| self.error("service", &self.full_name(&service.name), why);
        let is_added = builds.iter().any(|known| known.service == service.name);
        let Some(mut build) = service.build.clone().filter(|_| !is_added).transpose()? else {
            return Ok(());
        };
        let depth_left = depth_left
            .checked_sub(1)
            .ok_or_else(|| error("builds use each other's images".to_owned()))?;

        for source in build.contexts.values_mut() {
            let BuildSource::Service(name) = source else { continue };
            let other = self.containers().find(|other| other.name == *name);
            let other = other.ok_or_else(|| {
                error(format!("its build uses the service {name}, which is not active"))
            })?;

            self.add_build(other, builds, depth_left)?;
            *source = BuildSource::Image(other.image().to_owned());
        }

        let private_files = self.private_files.clone();
        builds.push(ImageBuild {
            service: service.name.clone(),
            image: service.image().to_owned(),
            build,
            inputs: inputs_of(service),
            worker_command: None,
            private_files,
        });
        Ok(())
    }

    /// Lets the services that were `built` just now run those builds by their own tags. The other
    /// services with `build` keep the builds that they run.
    ///
    /// # Errors
    /// If an image cannot be tagged.
    pub async fn pin_builds(
        &mut self,
        engine: &DockerEngine,
        built: &[ImageBuild],
    ) -> Result<(), ComposeError> {
        if self.containers().all(|service| service.build.is_none()) {
            return Ok(());
        }

        let running = engine.list("/services", &label_filter(&self.name)).await?;
        let all = self.services.iter_mut().chain(&mut self.sidecars);
        for service in all.filter(|service| service.build.is_some()) {
            let image = service.image();
            let pinned = if built.iter().any(|one| one.service == service.name) {
                Some(tag_build(engine, image).await?)
            } else {
                let prefix = format!("{}:{TAG_PREFIX}", repository(image));
                let own = running.iter().find(|one| one["Spec"]["Name"] == service.spec.name);
                let present = own.and_then(|own| own["Spec"]["Labels"][LABEL_IMAGE].as_str());
                present.filter(|name| name.starts_with(&prefix)).map(str::to_owned)
            };

            if let Some(pinned) = pinned {
                service.set_image(&pinned);
            }
        }
        Ok(())
    }

    /// Checks that the images exist which a pasted file cannot build.
    pub(crate) async fn check_built_images(&self, engine: &DockerEngine) -> ComposeResult<()> {
        for service in self.containers().filter(|service| service.lacks_source) {
            let image = service.image();
            if !exists(engine, image).await {
                let why = format!("the image {image} is missing; {NO_SOURCE}");
                return Err(self.error("service", &self.full_name(&service.name), why));
            }
        }
        Ok(())
    }
}

/// Gives an image the tag of its build, and returns that name.
async fn tag_build(engine: &DockerEngine, image: &str) -> ComposeResult<String> {
    let path = format!("/images/{}", encode_path(image));
    let found = engine.get(&format!("{path}/json")).await?;
    let digits = found["Id"].as_str().unwrap_or_default().chars().skip("sha256:".len());
    let tag = TAG_PREFIX.to_owned() + &digits.take(12).collect::<String>();

    let name = repository(image);
    engine.post(&format!("{path}/tag?repo={}&tag={tag}", encode(name)), &Value::Null).await?;
    Ok(format!("{name}:{tag}"))
}

/// Removes the builds of these images that no service runs or can roll back to.
///
/// # Errors
/// If the images or the services cannot be listed.
pub async fn remove_old_builds(
    engine: &DockerEngine,
    built: &[ImageBuild],
) -> Result<(), ComposeError> {
    let services = engine.list("/services", &json!({})).await?;
    let specs = services.iter().flat_map(|service| [&service["Spec"], &service["PreviousSpec"]]);
    let sidecars =
        String::from_iter(specs.clone().filter_map(|spec| spec["Labels"][LABEL_SIDECARS].as_str()));
    let images = specs.filter_map(|spec| spec["TaskTemplate"]["ContainerSpec"]["Image"].as_str());
    let used: BTreeSet<&str> =
        images.filter_map(|image| image.split('@').next()?.rsplit(':').next()).collect();

    for build in built {
        let prefix = format!("{}:{TAG_PREFIX}", repository(&build.image));
        let images =
            engine.list("/images/json", &json!({"reference": [format!("{prefix}*")]})).await?;
        let own = |image: &Value, name: &str| {
            let digits = name.strip_prefix(&prefix).filter(|digits| digits.len() == 12);
            digits.is_some_and(|digits| image["Id"].as_str().is_some_and(|id| id.contains(digits)))
        };

        for image in &images {
            let names =
                image["RepoTags"].as_array().into_iter().flatten().filter_map(Value::as_str);
            for name in names.filter(|name| {
                let tag = name.rsplit(':').next().unwrap_or(name);
                own(image, name) && !used.contains(tag) && !sidecars.contains(tag)
            }) {
                // The engine refuses while a container has it, and then the next deployment tries again.
                drop(engine.delete(&format!("/images/{}", encode_path(name))).await);
            }
        }
    }
    Ok(())
}
