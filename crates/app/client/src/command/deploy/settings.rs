//! What was said stays said: the options of a deployment change only the settings that they name.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, ensure};
use pontoon_build_wire::wire_path;
use pontoon_stack_types::failure::discard_sizes;
use pontoon_stack_types::requests::ProjectChoice;
use pontoon_stack_types::{AppProcesses, AppSettings, GitSource, StackVersion};

use crate::cli::{AppOptions, DeployOptions, KeptOption};
use crate::output;

impl DeployOptions {
    pub(super) fn project_directory(&self) -> &Path {
        self.directory.as_deref().unwrap_or(Path::new("."))
    }

    fn keeps(&self, option: KeptOption) -> bool {
        !self.reset.contains(&option)
    }

    fn update<T: Default>(&self, option: KeptOption, setting: &mut T, given: Option<T>) {
        if let Some(value) = given.or_else(|| (!self.keeps(option)).then(T::default)) {
            *setting = value;
        }
    }

    /// Entries add to those of earlier deployments.
    fn update_map(
        &self,
        option: KeptOption,
        setting: &mut BTreeMap<String, String>,
        given: &[(String, String)],
    ) {
        self.update(option, setting, None);
        setting.extend(given.iter().cloned());
    }
}

fn list(items: &[String]) -> Option<Vec<String>> {
    (!items.is_empty()).then(|| items.to_vec())
}

pub(super) fn paths(items: &[PathBuf]) -> Option<Vec<String>> {
    list(&Vec::from_iter(items.iter().map(|path| wire_path(path))))
}

fn update_app(app: &mut Option<AppSettings>, options: &DeployOptions) {
    let given = &options.app;
    if app.is_none() && *given == AppOptions::default() {
        return;
    }

    let app = app.get_or_insert_default();
    let published = given.publish.map(|port| Some(port).filter(|port| *port != 0));
    let dockerfile = given.dockerfile.as_ref().map(|path| wire_path(Path::new(path)));
    options.update(KeptOption::Host, &mut app.hosts, list(&given.host));
    options.update(KeptOption::Port, &mut app.port, given.port.map(Some));
    options.update(KeptOption::Publish, &mut app.published_port, published);
    options.update(KeptOption::Replicas, &mut app.replicas, given.replicas.map(Some));
    options.update(KeptOption::Memory, &mut app.limits.memory, given.memory.clone().map(Some));
    options.update(KeptOption::Cpus, &mut app.limits.cpus, given.cpus.clone().map(Some));
    options.update(KeptOption::PreDeploy, &mut app.pre_deploy, given.pre_deploy.clone());
    let procfile = (given.procfile || given.no_procfile).then_some(given.procfile);
    options.update(KeptOption::Procfile, &mut app.procfile, procfile.map(Some));
    let grace = given.stop_grace_period.map(Some);
    options.update(KeptOption::StopGracePeriod, &mut app.stop_grace_seconds, grace);
    options.update(KeptOption::HealthPath, &mut app.health_path, given.health_path.clone());
    options.update(KeptOption::Dockerfile, &mut app.dockerfile, dockerfile);
    options.update(KeptOption::Target, &mut app.target, given.target.clone());
    options.update_map(KeptOption::Volume, &mut app.volumes, &given.volume);
    options.update(KeptOption::Args, &mut app.args, list(&given.args));
    options.update(KeptOption::Network, &mut app.networks, None);
    app.networks.extend(given.network.iter().cloned());
    app.networks.sort();
    app.networks.dedup();

    // An image stays if the command names only its stack.
    let names_project = options.name.is_none()
        || options.directory.is_some()
        || options.repository.git.is_some()
        || given.dockerfile.is_some();
    if given.image.is_some() || names_project || !options.file.is_empty() {
        app.image = given.image.clone().unwrap_or_default();
    }
    if app.image.is_empty() {
        app.args.clear();
    }
    if !options.file.is_empty() || !app.image.is_empty() {
        app.dockerfile.clear();
    }
}

/// Changes the settings of a repository. `app` is that of the present version.
pub(super) fn update_git(git: &mut GitSource, app: Option<AppSettings>, options: &DeployOptions) {
    let files = paths(&options.file).or(options.app.dockerfile.as_ref().map(|_| Vec::new()));
    options.update(KeptOption::File, &mut git.compose_files, files);
    options.update(KeptOption::EnvFile, &mut git.env_files, paths(&options.env_file));
    options.update(KeptOption::Profile, &mut git.profiles, list(&options.profile));
    options.update_map(KeptOption::BuildArg, &mut git.build_args, &options.build_arg);

    if let Some(branch) = &options.repository.branch {
        git.branch.clone_from(branch);
    }
    if let Some(directory) = &options.directory {
        git.directory = wire_path(directory);
    }
    git.poll_seconds = options.repository.poll.or(git.poll_seconds);
    git.app = git.app.take().or(app);
    update_app(&mut git.app, options);
}

/// Changes the settings that the next version of a directory inherits.
pub(super) fn update_version(version: &mut StackVersion, options: &DeployOptions) {
    version.variables.extend(options.env.clone());
    options.update(KeptOption::Shell, &mut version.environment, None);
    options.update_map(KeptOption::BuildArg, &mut version.build_args, &options.build_arg);
    // The builds remember whether they had a Dockerfile of their own, and also whether the stack
    // runs its Procfile. Forgetting the first must not remove the workers.
    let has_commands = version.processes().is_some_and(AppProcesses::has_commands);
    if has_commands && !options.keeps(KeptOption::Dockerfile) {
        version.app.get_or_insert_default().procfile.get_or_insert(true);
    }
    options.update(KeptOption::Dockerfile, &mut version.builds, None);
    update_app(&mut version.app, options);
}

/// Warns of each discarded option that this deploy doesn't set again.
pub(super) fn discard_failed_sizes(
    failed: &mut StackVersion,
    running: &StackVersion,
    options: &DeployOptions,
) {
    let Some((app, running)) = failed.app.as_mut().zip(running.app.as_ref()) else { return };
    let given = &options.app;
    let is_given = |option: &str| match option {
        "replicas" => given.replicas.is_some(),
        "memory" => given.memory.is_some(),
        _ => given.cpus.is_some(),
    };
    for option in discard_sizes(app, running).into_iter().filter(|option| !is_given(option)) {
        output::note(&format!(
            "warning: --{option} of the last deploy wasn't saved, because that deploy failed"
        ));
    }
}

/// Gives a project the files and profiles of the earlier version, unless an option or a variable of
/// the shell names others.
pub(super) fn inherit(
    project: &mut ProjectChoice,
    earlier: &StackVersion,
    options: &DeployOptions,
) -> anyhow::Result<()> {
    let (ProjectChoice { files, env_files, profiles, .. }, directory) =
        (project, options.project_directory());
    let inherits = |option, variable| options.keeps(option) && std::env::var(variable).is_err();
    let locate = |option, paths: &[String]| kept_paths(option, paths, earlier, directory);

    let is_app = earlier.app.as_ref().is_some_and(AppSettings::names_source);
    if files.is_empty() && inherits(KeptOption::File, "COMPOSE_FILE") && !is_app {
        *files = locate("file", &earlier.compose_files)?;
    }
    if env_files.is_empty() && inherits(KeptOption::EnvFile, "COMPOSE_ENV_FILES") {
        *env_files = locate("env-file", &earlier.env_files)?;
    }
    if profiles.is_empty() && inherits(KeptOption::Profile, "COMPOSE_PROFILES") {
        profiles.clone_from(&earlier.profiles);
    }

    let app = earlier.app.as_ref().filter(|_| options.app.dockerfile.is_none());
    if let Some(app) = app.filter(|app| !app.dockerfile.is_empty()) {
        kept_path("dockerfile", &app.dockerfile, earlier, directory)?;
    }
    Ok(())
}

/// The paths that the earlier version has for an option, relative to the project's directory.
fn kept_paths(
    option: &str,
    paths: &[String],
    earlier: &StackVersion,
    directory: &Path,
) -> anyhow::Result<Vec<String>> {
    paths.iter().map(|path| kept_path(option, path, earlier, directory)).collect()
}

/// Whoever has written the stack has chosen this path, so it must not lead out of the project.
fn kept_path(
    option: &str,
    path: &str,
    earlier: &StackVersion,
    directory: &Path,
) -> anyhow::Result<String> {
    let path = Path::new(path);
    let path = path.strip_prefix(format!("/{}", earlier.directory)).unwrap_or(path);
    let error = |why: &str| {
        format!(
            "the last deployment used --{option} {}, which {why}; pass a file with --{option}, or \
             clear the option with --reset {option}",
            path.display()
        )
    };

    let is_inside =
        path.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
    ensure!(is_inside, error("is outside of the project"));
    directory.join(path).metadata().ok().with_context(|| error("is missing here"))?;
    Ok(wire_path(path))
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};
    use serde_json::json;

    use super::*;

    fn options(line: &str) -> DeployOptions {
        let command = DeployOptions::augment_args(Command::new("deploy").no_binary_name(true));
        let matches = command.try_get_matches_from(line.split_whitespace()).unwrap();
        DeployOptions::from_arg_matches(&matches).unwrap()
    }

    #[test]
    fn an_option_stays_until_it_is_replaced_or_reset() {
        let mut version = StackVersion::default();
        for (line, expected) in [
            ("--image a --host a.test", json!({"image": "a", "hosts": ["a.test"]})),
            ("-p blog --reset host --volume a:/a", json!({"image": "a", "volumes": {"/a": "a"}})),
            (". -p blog --volume b:/b", json!({"volumes": {"/a": "a", "/b": "b"}})),
            ("--reset volume --dockerfile D", json!({"dockerfile": "D"})),
            ("", json!({"dockerfile": "D"})),
            ("-f compose.yaml", json!({})),
            (
                "--procfile --stop-grace-period 2m",
                json!({"procfile": true, "stopGraceSeconds": 120}),
            ),
            ("--no-procfile --reset stop-grace-period", json!({"procfile": false})),
            ("--reset procfile --network b", json!({"networks": ["b"]})),
            ("--network a --network b", json!({"networks": ["a", "b"]})),
            ("--reset network --memory 1G", json!({"limits": {"memory": "1G"}})),
            ("--cpus 2", json!({"limits": {"memory": "1G", "cpus": "2"}})),
            ("--reset memory,cpus", json!({})),
            ("--image a -- serve -v", json!({"image": "a", "args": ["serve", "-v"]})),
            ("--image b", json!({"image": "b", "args": ["serve", "-v"]})),
            ("--image b --reset args", json!({"image": "b"})),
            ("--image b -- serve", json!({"image": "b", "args": ["serve"]})),
            (".", json!({})),
        ] {
            update_version(&mut version, &options(line));
            assert_eq!(json!(version.app), expected, "{line}");
        }
    }

    #[test]
    fn a_kept_file_is_read_only_inside_the_project() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("live"), "").unwrap();
        let inherited = |kept: &str, line: &str| {
            let mut earlier = StackVersion::default();
            (earlier.directory, earlier.env_files) = ("shop".to_owned(), vec![kept.to_owned()]);
            let (mut project, mut options) = (ProjectChoice::default(), options(line));
            options.directory = Some(directory.path().to_owned());
            inherit(&mut project, &earlier, &options).map(|()| project.env_files)
        };

        for kept in ["live", "/shop/live"] {
            assert_eq!(inherited(kept, "").unwrap(), ["live"]);
        }
        for (kept, why) in [("/etc/passwd", "outside"), ("../live", "outside"), ("gone", "missing")]
        {
            assert!(inherited(kept, "").unwrap_err().to_string().contains(why), "{kept}");
            assert!(inherited(kept, "--reset env-file").unwrap().is_empty());
        }
    }
}
