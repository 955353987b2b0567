//! Decides which lines of an app's Procfile its stack runs.

#[cfg(test)]
mod tests;

use pontoon_compose::APP_SERVICE;
use pontoon_model::stack::StackName;
use pontoon_recipe::{Procfile, ProcfileError, command_in_image, has_runtime, is_worker};
use pontoon_stack_types::{AppProcess, AppProcesses, AppSettings, StackVersion};

/// How many unused lines a hint names.
const HINTED_NAMES_MAX: usize = 5;

/// An app's Procfile, and the stack that it is about to be deployed to. Pure.
pub(super) struct ProcessChoice<'c> {
    pub procfile: Procfile,
    pub stack: &'c StackName,
    pub settings: &'c AppSettings,
    pub earlier: &'c StackVersion,
    /// Whether the stack has a URL now.
    pub is_serving: bool,
    pub is_from_git: bool,
}

impl ProcessChoice<'_> {
    /// A Procfile beside the user's own Dockerfile is often left over from an earlier platform.
    fn is_enabled(&self, has_own_dockerfile: bool) -> bool {
        let is_new = !self.earlier.has_source() && self.earlier.origin.is_none();
        let by_default = self.earlier.processes().is_some() || (is_new && !has_own_dockerfile);
        self.settings.procfile.unwrap_or(by_default)
    }

    /// For an app without a web process, the command that its generated Dockerfile gets instead.
    /// Otherwise a missing `web` line is filled in by detection, as Heroku's buildpacks do.
    pub(super) fn sole_worker(&self) -> Option<&str> {
        let wants_web = self.procfile.web.is_some()
            || self.is_serving
            || !self.settings.hosts.is_empty()
            || !self.earlier.domains.is_empty()
            || self.settings.port.or(self.settings.published_port).is_some();
        if wants_web || !self.is_enabled(false) {
            return None;
        }
        let mut others = self.procfile.others.iter();
        others.find(|(name, command)| is_worker(name, command)).map(|(_, command)| command.as_str())
    }

    /// The processes to store with the build. `generated` is the text of a generated Dockerfile.
    pub(super) fn resolve(
        &self,
        generated: Option<&str>,
        warnings: &mut Vec<String>,
    ) -> Result<Option<AppProcesses>, ProcfileError> {
        let has_commands = self.procfile.commands().next().is_some();
        let is_static = generated.is_some_and(|dockerfile| !has_runtime(dockerfile));
        if !self.is_enabled(generated.is_none()) {
            warnings.extend(self.hint().filter(|_| self.settings.procfile.is_none() && !is_static));
            return Ok(None);
        }
        if is_static {
            let warning = "the Procfile is ignored, because a static site has only a web server";
            warnings.extend(has_commands.then(|| warning.to_owned()));
            return Ok(Some(AppProcesses::default()));
        }
        self.procfile.check_limits()?;

        let dockerfile = generated.unwrap_or_default();
        // A line that is only run by hand must not stop the deploy.
        let mut adapt = |command: &str| {
            command_in_image(command, dockerfile, &self.procfile.bin_names).unwrap_or_else(
                |error| {
                    warnings.push(error.to_string());
                    command.to_owned()
                },
            )
        };
        let mut processes = AppProcesses {
            has_procfile: has_commands || self.procfile.web.is_some(),
            omits_web: generated.is_some() && self.sole_worker().is_some(),
            release: self.procfile.release.as_deref().map(&mut adapt).unwrap_or_default(),
            ..AppProcesses::default()
        };
        for (name, command) in &self.procfile.others {
            // A changed command must not stop a service, or end its scale.
            let replicas = self
                .earlier_process(name)
                .map_or_else(|| is_worker(name, command).into(), |known| known.replicas);
            processes
                .services
                .insert(name.clone(), AppProcess { command: adapt(command), replicas });
        }
        warnings.extend(self.warnings(&processes));
        Ok(Some(processes))
    }

    fn earlier_process(&self, name: &str) -> Option<&AppProcess> {
        self.earlier.processes()?.services.get(name)
    }

    /// Says how to turn on the lines that the stack doesn't run.
    fn hint(&self) -> Option<String> {
        let names = self.procfile.commands().map(|(name, _)| name);
        let unused = names.filter(|name| *name != "release" || self.settings.pre_deploy.is_empty());
        let names = Vec::from_iter(unused.take(HINTED_NAMES_MAX).map(|name| format!("`{name}`")));
        let source = if self.is_from_git { " --git URL" } else { "" };
        (!names.is_empty()).then(|| {
            format!(
                "this stack doesn't run the Procfile's {}; to change that, run `pontoon \
                 deploy{source} --procfile` (--no-procfile hides this warning)",
                names.join(", ")
            )
        })
    }

    fn warnings(&self, processes: &AppProcesses) -> Vec<String> {
        let mut warnings = Vec::new();
        for number in &self.procfile.invalid_lines {
            warnings.push(format!(
                "line {number} of the Procfile is ignored; write it as `NAME: COMMAND`, with a name \
                 of up to 32 letters, digits, - and _"
            ));
        }
        if !processes.release.is_empty() && !self.settings.pre_deploy.is_empty() {
            warnings.push(
                "--pre-deploy runs instead of the Procfile's `release`; to use the Procfile, \
                 deploy with --reset pre-deploy"
                    .to_owned(),
            );
        }

        let omitted_web = self.earlier.processes().is_some_and(|earlier| earlier.omits_web);
        if processes.omits_web && !omitted_web {
            warnings.push(format!(
                "the Procfile has no `{APP_SERVICE}` line, so only its workers run; to serve \
                 requests, add that line or use --host"
            ));
        }
        if processes.omits_web && self.settings.replicas.is_some() {
            warnings.push("--replicas only applies to `web`; use `pontoon scale`".to_owned());
        }
        for (name, process) in &processes.services {
            if process.replicas == 0 && self.earlier_process(name).is_none() {
                warnings.push(format!(
                    "the Procfile's `{name}` has 0 replicas, because it may be a one-off command; \
                     to keep it running, run `pontoon scale {name}=1 --stack {}`",
                    self.stack.argument()
                ));
            }
        }
        warnings
    }
}
