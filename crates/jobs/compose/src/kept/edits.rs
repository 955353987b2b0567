//! Changes a variable or the image of one service. Pure.
//!
//! Any line of a Compose file may apply to several services, through a variable, an anchor,
//! `extends` or an env file. So this tries the possible changes in turn, loads the result of each,
//! and takes the first that changes the intended value and nothing else.

#[cfg(test)]
mod tests;
mod text;

use std::collections::BTreeMap;

use pontoon_model::stack::StackName;
use pontoon_stack_types::StackVersion;

use self::text::ComposeText;
use super::load_files;
use crate::app::App;
use crate::error::ComposeError;
use crate::service::StackService;

/// A value that no service has yet, so a change to it always shows whom it reaches.
const PROBE: &str = "pontoon-probe";
/// The most files that are tried for a service, and the most variables of one value.
const ATTEMPTS_MAX: usize = 4;

/// Why a service can't be changed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ServiceEditError {
    #[error(transparent)]
    Invalid(#[from] ComposeError),
    #[error("the stack's files have no service {0}")]
    NoService(String),
    #[error("{0} is built from source, so it has no image to change")]
    IsBuilt(String),
    #[error(
        "can't change {setting} for {service} alone, because of how the Compose file shares it; \
         edit the file instead"
    )]
    Shared { service: String, setting: String },
    #[error(
        "can't change {setting} for {service} alone without changing the Compose file; change \
         the file in the repository"
    )]
    FixedFiles { service: String, setting: String },
}

/// One service of a version. Each method returns a changed copy of that version.
pub struct ServiceEditor<'e> {
    stack: &'e StackName,
    version: &'e StackVersion,
    service: &'e str,
    files: Vec<(&'e String, ComposeText<'e>)>,
    /// `false` if the next commit would undo that.
    may_change_files: bool,
    before: App,
}

impl<'e> ServiceEditor<'e> {
    /// # Errors
    /// If the version is invalid, or has no such service.
    pub fn new(
        stack: &'e StackName,
        version: &'e StackVersion,
        service: &'e str,
        may_change_files: bool,
    ) -> Result<Self, ServiceEditError> {
        let before = load_files(stack, version)?;
        if !before.containers().any(|container| container.name == service) {
            return Err(ServiceEditError::NoService(service.to_owned()));
        }
        Ok(Self {
            stack,
            version,
            service,
            files: compose_texts(version),
            may_change_files,
            before,
        })
    }

    /// Sets an environment variable. Its value becomes a variable of the stack, because those are
    /// kept in a Secret. It only goes into the file if an env file gives all variables to others.
    ///
    /// # Errors
    /// If that would also change anything else.
    pub fn set_variable(&self, name: &str, value: &str) -> Result<StackVersion, ServiceEditError> {
        let through = |mut version: StackVersion, variable: &str| {
            for attempt in [PROBE, value] {
                version.variables.insert(variable.to_owned(), attempt.to_owned());
                if !self.has_only_variable(&version, name, Some(attempt)) {
                    return None;
                }
            }
            Some(version)
        };
        let with_entry =
            |text: &str| self.edited(|file| file.with_variable(self.service, name, text));

        let mut used = self.variables_in(name).into_iter().chain([name]);
        let existing = used.find_map(|variable| through(self.version.clone(), variable));
        let added = || {
            self.unused_variables(name).into_iter().find_map(|variable| {
                let mut versions = with_entry(&format!("${{{variable}}}")).into_iter();
                versions.find_map(|version| through(version, &variable))
            })
        };
        let written = || {
            let mut versions = with_entry(&value.replace('$', "$$")).into_iter();
            // In the file, Swarm's placeholders would be replaced.
            versions
                .find(|it| !value.contains("{{") && self.has_only_variable(it, name, Some(value)))
        };
        existing.or_else(added).or_else(written).ok_or_else(|| self.refusal(name))
    }

    /// Removes an entry from the service's `environment`, with the variables that only it has used.
    ///
    /// # Errors
    /// If that would also change anything else, or the service gets the variable in another way.
    pub fn unset_variable(&self, name: &str) -> Result<StackVersion, ServiceEditError> {
        let versions = self.edited(|file| file.without_variable(self.service, name));
        let mut versions = versions.into_iter();
        let found = versions.find(|version| self.has_only_variable(version, name, None));
        let mut version = found.ok_or_else(|| self.refusal(name))?;

        for variable in self.variables_in(name) {
            let mut without = version.clone();
            if without.variables.remove(variable).is_some()
                && !mentions(&without, variable)
                && self.has_only_variable(&without, name, None)
            {
                version = without;
            }
        }
        Ok(version)
    }

    /// # Errors
    /// If the service is built, or another one would also get the image.
    pub fn set_image(&self, image: &str) -> Result<StackVersion, ServiceEditError> {
        if self.version.build_of(self.service).is_some() {
            return Err(ServiceEditError::IsBuilt(self.service.to_owned()));
        }
        let written = image.replace('$', "$$");
        for version in self.edited(|file| file.with_image(self.service, &written)) {
            let after = load_files(self.stack, &version)?;
            let has_image =
                after.containers().any(|it| it.name == self.service && it.image() == image);
            if has_image && self.differs_only(&after, |service| service.set_image(image)) {
                return Ok(version);
            }
        }
        Err(self.refusal("the image"))
    }

    /// A version for each file in which the change can be made.
    fn edited(&self, change: impl Fn(&ComposeText<'_>) -> Option<String>) -> Vec<StackVersion> {
        let mut versions = Vec::new();
        for (path, file) in self.files.iter().filter(|_| self.may_change_files) {
            if let Some(text) = change(file).filter(|_| versions.len() < ATTEMPTS_MAX) {
                let mut version = self.version.clone();
                version.files.insert((*path).clone(), text);
                versions.push(version);
            }
        }
        versions
    }

    /// The variables in the value that the files give to one of the service's variables.
    fn variables_in(&self, name: &str) -> Vec<&str> {
        let entries = self.files.iter().flat_map(|(_, file)| file.environment(self.service));
        let values = entries.filter(|(other, _)| *other == name).map(|(_, value)| value);
        let references = values.flat_map(|value| value.split('$').skip(1));
        let names = references
            .filter_map(|rest| rest.trim_start_matches('{').split(|c: char| !is_in_name(c)).next());
        names.filter(|name| !name.is_empty()).take(ATTEMPTS_MAX).collect()
    }

    /// Names for a new variable of the stack: `LEVEL`, `WEB_LEVEL`, `WEB_LEVEL_2`.
    fn unused_variables(&self, name: &str) -> Vec<String> {
        let version = self.version;
        let own = format!("{}_{name}", self.service.to_ascii_uppercase());
        let numbered = (2..10).map(|number| format!("{own}_{number}"));
        let names = [name.to_owned(), own.clone()].into_iter().chain(numbered);
        let names = names.map(|name| name.replace(|c: char| !is_in_name(c), "_"));
        let is_unused = |name: &String| {
            !name.starts_with(|c: char| c.is_ascii_digit())
                && !version.variables.contains_key(name)
                && !version.environment.contains_key(name)
                && !mentions(version, name)
        };
        names.filter(is_unused).take(2).collect()
    }

    fn has_only_variable(&self, version: &StackVersion, name: &str, value: Option<&str>) -> bool {
        let Ok(after) = load_files(self.stack, version) else { return false };
        let forget = |service: &mut StackService| {
            service.spec.container.config.env.retain(|line| line.split('=').next() != Some(name));
        };
        after.environment_of(self.service).get(name).map(String::as_str) == value
            && self.differs_only(&after, forget)
    }

    /// Whether the app is as before, once `level` has been applied to the service in both.
    fn differs_only(&self, after: &App, level: impl Fn(&mut StackService)) -> bool {
        let containers = |app: &App| {
            let mut all = Vec::from_iter(app.containers().cloned());
            all.iter_mut().filter(|container| container.name == self.service).for_each(&level);
            Vec::from_iter(all.into_iter().map(|it| {
                // The other fields have line numbers.
                let arguments = it.build.and_then(Result::ok).map(|build| build.arguments);
                (it.name, it.spec, it.pre_start, it.pre_deploy, arguments)
            }))
        };
        let before = &self.before;
        containers(before) == containers(after)
            && (&before.secrets, &before.configs) == (&after.secrets, &after.configs)
            && before.networks == after.networks
    }

    fn refusal(&self, setting: &str) -> ServiceEditError {
        let service = self.service.to_owned();
        let setting = setting.to_owned();
        match self.may_change_files {
            true => ServiceEditError::Shared { service, setting },
            false => ServiceEditError::FixedFiles { service, setting },
        }
    }
}

fn is_in_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Whether a file refers to a variable, which it may do in a service that doesn't run now.
fn mentions(version: &StackVersion, variable: &str) -> bool {
    let mut references = version.files.values().flat_map(|text| text.split('$').skip(1));
    references.any(|rest| {
        let after = rest.trim_start_matches('{').strip_prefix(variable);
        after.is_some_and(|after| !after.starts_with(is_in_name))
    })
}

/// `compose.yaml` comes before `compose.override.yaml`.
fn compose_texts(version: &StackVersion) -> Vec<(&String, ComposeText<'_>)> {
    let files = version.files.iter().filter(|(_, text)| text.contains("services"));
    let parsed = files.filter_map(|(path, text)| Some((path, ComposeText::parse(text)?)));
    let mut texts = Vec::from_iter(parsed);
    texts.sort_by_key(|(path, _)| path.len());
    texts
}

/// Removes the entries such as `NAME: ${NAME}` that are empty since this variable was unset.
#[must_use]
pub fn without_emptied_entries(
    stack: &StackName,
    mut version: StackVersion,
    variable: &str,
) -> StackVersion {
    let Ok(app) = load_files(stack, &version) else { return version };
    let reference = format!("${{{variable}}}");
    let mut emptied = Vec::new();
    for (_, file) in compose_texts(&version) {
        for StackService { name: service, .. } in app.containers() {
            let values = app.environment_of(service);
            for (name, written) in file.environment(service) {
                if written == reference && values.get(name).is_some_and(String::is_empty) {
                    emptied.push((service, name.to_owned()));
                }
            }
        }
    }

    for (service, name) in emptied {
        let editor = ServiceEditor::new(stack, &version, service, true);
        if let Ok(without) = editor.and_then(|editor| editor.unset_variable(&name)) {
            version = without;
        }
    }
    version
}

impl App {
    /// The environment variables of a service, if the app was loaded with their values in place.
    #[must_use]
    pub fn environment_of(&self, service: &str) -> BTreeMap<String, String> {
        let containers = self.containers().filter(|container| container.name == service);
        let lines = containers.flat_map(|container| &container.spec.container.config.env);
        let variables = lines.filter_map(|line| line.split_once('='));
        // A specification escapes the braces that aren't Swarm's placeholders.
        variables
            .map(|(name, value)| (name.to_owned(), value.replace("{{\"{{\"}}", "{{")))
            .collect()
    }
}
