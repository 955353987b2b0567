//! Gives one stack the images that another stack runs. The target keeps everything else: a config
//! file of staging could point production to the wrong database.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use pontoon_compose::{APP_SERVICE, kept_builds, private_files};
use pontoon_model::stack::{StackName, build_prefix};
use pontoon_stack_types::{AppProcesses, CommitDetails, StackDeployment, StackVersion};

use crate::read::host::StackHost;
use crate::read::source::embedded::{embedded_values, is_public};
use crate::read::source::repository;
use crate::read::source::shared::retag;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PromotionError {
    #[error(
        "there is no built image to promote; to run another image, change the Compose file and \
         deploy it"
    )]
    NoBuilds,
    #[error("only one of the two stacks builds the service {0}; use `pontoon deploy` instead")]
    DifferentServices(String),
    #[error("the build settings of {0} weren't recorded; deploy the source stack again first")]
    UnknownBuild(String),
    #[error(
        "the image of {service} was built with different values for {names}; rebuild it with \
         `pontoon deploy`, or have your app read those values at run time"
    )]
    DifferentValues { service: String, names: String },
    #[error(
        "the target stack runs its Procfile's processes, but the source stack doesn't; deploy the \
         source stack with --procfile first"
    )]
    UnknownProcesses,
    #[error("{0}")]
    Image(String),
}

/// The next version of the target stack. Its images still have the names of the source stack.
pub struct Promotion {
    target: StackName,
    version: StackVersion,
    /// The files that differ between the stacks, except for env files and secrets.
    pub different_files: Vec<String>,
}

/// The keys whose values differ, or that only one map has.
fn different_keys<'m, V: PartialEq>(
    left: &'m BTreeMap<String, V>,
    right: &'m BTreeMap<String, V>,
) -> Vec<&'m str> {
    let keys = left.keys().chain(right.keys()).filter(|key| left.get(*key) != right.get(*key));
    Vec::from_iter(BTreeSet::from_iter(keys.map(String::as_str)))
}

/// The text files of a version, except for those that are meant to differ between stacks.
fn shared_files<'v>(name: &StackName, version: &'v StackVersion) -> BTreeMap<String, &'v String> {
    let private = private_files(name, version).unwrap_or_default();
    let mut files = BTreeMap::new();
    for (path, text) in &version.files {
        let path = Path::new(path);
        if !private.iter().any(|private| path.ends_with(private)) {
            files.insert(
                path.strip_prefix(&version.directory).unwrap_or(path).display().to_string(),
                text,
            );
        }
    }
    files
}

impl Promotion {
    /// Checks that the target would have built the same images. Pure.
    ///
    /// # Errors
    /// If the images don't fit the target.
    pub fn plan(
        source: &StackDeployment,
        target: StackName,
        mut version: StackVersion,
    ) -> Result<Self, PromotionError> {
        let from = &source.spec.version;
        let source_name = StackName::new(&target.namespace, &source.spec.stack);
        let mut services = from.builds.keys().chain(version.builds.keys());
        let is_in_both =
            |name: &String| from.builds.contains_key(name) && version.builds.contains_key(name);
        if let Some(service) = services.find(|name| !is_in_both(name)) {
            return Err(PromotionError::DifferentServices(service.clone()));
        }
        check_builds(&source_name, from, &target, &version)?;

        let theirs = shared_files(&source_name, from);
        let ours = shared_files(&target, &version);
        let different_files =
            different_keys(&theirs, &ours).into_iter().map(str::to_owned).collect();

        if from.builds.is_empty() {
            let image = from.app.as_ref().and(source.status.images.get(APP_SERVICE));
            let (app, image) = version.app.as_mut().zip(image).ok_or(PromotionError::NoBuilds)?;
            app.image.clone_from(image);
        }
        let processes = promoted_processes(from, &version)?;
        version.builds.clone_from(&from.builds);
        if let Some(build) = version.builds.get_mut(APP_SERVICE) {
            build.processes = processes;
        }
        version.commit.clone_from(&from.commit);
        version.message.clone_from(&from.message);
        if let Some(origin) = &mut version.origin {
            let details = from.commit_details().cloned().unwrap_or_default();
            origin.commit = Some(CommitDetails { is_promoted: true, ..details });
        }
        version.stopped = false;
        Ok(Self { target, version, different_files })
    }

    /// Tags the images for the target, so that they outlive the source stack.
    ///
    /// # Errors
    /// If no node has an image any more.
    pub async fn copy_images(mut self, host: &StackHost) -> Result<StackVersion, PromotionError> {
        for (service, build) in &mut self.version.builds {
            let name = retag(host, &build.image, &repository(&self.target, service)).await;
            build.image = name.map_err(PromotionError::Image)?;
        }
        Ok(self.version)
    }
}

/// The Procfile's lines come with the image, but the target decides whether it runs them.
fn promoted_processes(
    from: &StackVersion,
    to: &StackVersion,
) -> Result<Option<AppProcesses>, PromotionError> {
    let omits_web = |version: &StackVersion| version.processes().is_some_and(|it| it.omits_web);
    if omits_web(from) != omits_web(to) {
        return Err(PromotionError::DifferentServices(APP_SERVICE.to_owned()));
    }
    match (from.processes(), to.processes()) {
        (_, None) => Ok(None),
        (None, Some(own)) if own.has_commands() => Err(PromotionError::UnknownProcesses),
        (promoted, Some(own)) => Ok(Some(promoted.unwrap_or(own).clone())),
    }
}

/// The values of a service's last build, with the variables that were changed since.
fn last_values(version: &StackVersion, service: &str) -> BTreeMap<String, String> {
    let mut values =
        version.builds.get(service).and_then(|last| last.embedded.clone()).unwrap_or_default();
    for (name, value) in &version.variables {
        if values.contains_key(name) || is_public(name) {
            values.insert(name.clone(), value.clone());
        }
    }
    values.extend(version.build_args.clone());
    values
}

fn check_builds(
    source: &StackName,
    from: &StackVersion,
    target: &StackName,
    to: &StackVersion,
) -> Result<(), PromotionError> {
    let planned = kept_builds(target, to).unwrap_or_default();
    for (service, built) in &from.builds {
        let wanted = match planned.iter().find(|build| build.service == *service) {
            Some(build) => embedded_values(build, &to.build_args, !built.recipe.is_empty()),
            // A build that needs a secret can't be read again, because stacks don't store those.
            None => last_values(to, service),
        };
        // Any other image could be one that the user has no access to.
        let is_own = built.image.starts_with(&build_prefix(&source.namespace, &source.name));
        let Some(actual) = built.embedded.as_ref().filter(|_| is_own) else {
            return Err(PromotionError::UnknownBuild(service.clone()));
        };

        let names = different_keys(actual, &wanted).join(", ");
        if !names.is_empty() {
            return Err(PromotionError::DifferentValues { service: service.clone(), names });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use pontoon_stack_types::ServiceImage;

    use super::*;

    const FILE: &str = "services: {web: {build: {context: ., args: [EDITION]}, \
                        environment: [NEXT_PUBLIC_API, DATABASE_URL]}}";

    fn deployed(stack: &str, variables: &[(&str, &str)]) -> StackDeployment {
        let mut deployment = StackDeployment::default();
        stack.clone_into(&mut deployment.spec.stack);
        let version = &mut deployment.spec.version;
        version.files.insert("compose.yaml".to_owned(), FILE.to_owned());
        version
            .variables
            .extend(variables.iter().map(|&(name, value)| (name.into(), value.into())));

        let builds = kept_builds(&StackName::new("default", stack), version).unwrap();
        let image = ServiceImage {
            image: format!("stack.local/{stack}/web:1"),
            embedded: Some(embedded_values(&builds[0], &version.build_args, false)),
            ..ServiceImage::default()
        };
        version.builds.insert("web".to_owned(), image);
        deployment
    }

    fn promote(
        source: &StackDeployment,
        variables: &[(&str, &str)],
    ) -> Result<Promotion, PromotionError> {
        Promotion::plan(
            source,
            StackName::new("default", "shop"),
            deployed("shop", variables).spec.version,
        )
    }

    #[test]
    fn production_gets_the_image_and_keeps_its_variables() {
        let staging = deployed("staging", &[("DATABASE_URL", "test")]);
        let version = promote(&staging, &[("DATABASE_URL", "live")]).unwrap().version;

        assert_eq!(version.builds, staging.spec.version.builds);
        assert_eq!(version.variables["DATABASE_URL"], "live");
    }

    #[test]
    fn uncommitted_changes_stay_marked() {
        let details = CommitDetails { has_uncommitted_changes: true, ..CommitDetails::default() };
        let mut staging = deployed("staging", &[]);
        staging.spec.version.origin.get_or_insert_default().commit = Some(details.clone());
        let mut shop = deployed("shop", &[]).spec.version;
        shop.origin.get_or_insert_default();

        let promotion = Promotion::plan(&staging, StackName::new("default", "shop"), shop).unwrap();
        let expected = CommitDetails { is_promoted: true, ..details };
        assert_eq!(promotion.version.commit_details(), Some(&expected));
    }

    #[test]
    fn the_values_at_build_time_must_match() {
        for name in ["EDITION", "NEXT_PUBLIC_API"] {
            let mut staging = deployed("staging", &[(name, "test")]);
            staging.spec.version.variables.insert(name.to_owned(), "live".to_owned());

            let expected =
                PromotionError::DifferentValues { service: "web".into(), names: name.into() };
            assert_eq!(promote(&staging, &[(name, "live")]).err(), Some(expected));
            assert!(promote(&staging, &[(name, "test")]).is_ok());
        }
    }

    #[test]
    fn an_image_of_a_third_stack_is_not_copied() {
        let mut staging = deployed("other", &[]);
        "staging".clone_into(&mut staging.spec.stack);

        assert_eq!(promote(&staging, &[]).err(), Some(PromotionError::UnknownBuild("web".into())));
    }

    #[test]
    fn processes_are_promoted_only_to_a_stack_that_runs_its_procfile() {
        let version = |release: Option<&str>| {
            let processes = release
                .map(|release| AppProcesses { release: release.to_owned(), ..Default::default() });
            let build = ServiceImage { processes, ..ServiceImage::default() };
            StackVersion { builds: [("web".to_owned(), build)].into(), ..StackVersion::default() }
        };
        let release = |from, to| {
            let processes = promoted_processes(&version(from), &version(to))?;
            Ok(processes.map(|processes| processes.release))
        };

        assert_eq!(release(Some("new"), Some("old")), Ok(Some("new".to_owned())));
        assert_eq!(release(Some("new"), None), Ok(None));
        assert_eq!(release(None, Some("old")), Err(PromotionError::UnknownProcesses));
    }
}
