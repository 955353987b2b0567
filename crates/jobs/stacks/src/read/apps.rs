//! The app of each deployment. The leader resolves it once, and stores it with the deployment.

use pontoon_compose::App;
use pontoon_compose::databases::DatabaseService;
use pontoon_model::stack::StackName;
use pontoon_stack_types::rollback::{current, has_same_source};
use pontoon_stack_types::{StackDeployment, StackVersion};

fn stack_of(deployment: &StackDeployment) -> StackName {
    let namespace = deployment.metadata.namespace.as_deref().unwrap_or_default();
    StackName::new(namespace, &deployment.spec.stack)
}

/// The app that a deployment runs. Call this off the runtime.
///
/// # Errors
/// If the deployment's files are invalid.
pub fn deployed_app(deployment: &StackDeployment) -> Result<App, String> {
    let spec = &deployment.spec;
    let app = App::deployed(&stack_of(deployment), &spec.version, &spec.resolved_app);
    app.map_err(|why| why.to_string())
}

/// The same app with the deployment's domains and added databases. Call this off the runtime.
///
/// # Errors
/// If the deployment's files are invalid.
pub fn completed_app(deployment: &StackDeployment) -> Result<App, String> {
    let app = deployed_app(deployment)?.completed(&stack_of(deployment), &deployment.spec.version);
    app.map_err(|why| why.to_string())
}

/// The databases that a deployment runs. Call this off the runtime.
pub(crate) fn deployed_databases(
    deployment: &StackDeployment,
) -> Result<Vec<DatabaseService>, String> {
    completed_app(deployment).map(App::into_databases)
}

/// Whether two versions have the same files and builds. A new commit or checkout alone must not
/// replace the containers of a Swarm service.
fn has_same_files(old: &StackVersion, new: &StackVersion) -> bool {
    let content = |version: &StackVersion| StackVersion {
        commit: String::new(),
        message: String::new(),
        file_modes: [].into(),
        copied_files: [].into(),
        copied_entries: [].into(),
        ..version.clone()
    };
    has_same_source(&content(old), &content(new))
}

/// What the app of a stack's next deployment depends on.
pub(crate) struct NextApp {
    name: StackName,
    version: StackVersion,
    /// The deployment that it repeats, or else the running one, if that has the same files.
    earlier: Option<StackDeployment>,
    is_repeated: bool,
}

impl NextApp {
    /// `origin` is the deployment that a rollback or an adjustment repeats.
    pub(crate) fn new(
        name: &StackName,
        version: &StackVersion,
        origin: Option<&StackDeployment>,
        history: &[StackDeployment],
    ) -> Self {
        let earlier = origin.or(current(history));
        let earlier = earlier.filter(|it| has_same_files(&it.spec.version, version));
        Self {
            name: name.clone(),
            version: version.clone(),
            earlier: earlier.cloned(),
            is_repeated: origin.is_some_and(|it| has_same_source(&it.spec.version, version)),
        }
    }

    /// Call this off the runtime.
    pub(crate) fn resolve(&self) -> Result<App, String> {
        let Self { name, version, .. } = self;
        let earlier = self.earlier.as_ref();
        let earlier = earlier.and_then(|it| Some((&it.spec.version, deployed_app(it).ok()?)));
        let app = match earlier {
            Some((then, app)) if self.is_repeated && App::has_same_inputs(then, version) => Ok(app),
            Some((_, app)) => app.resolve_again(name, version),
            None => App::resolve(name, version),
        };
        app.map_err(|why| why.to_string())
    }

    /// The text to store with the deployment.
    pub(crate) fn store(&self) -> Result<String, String> {
        self.resolve()?.store(&self.version).map_err(|why| why.to_string())
    }
}

#[cfg(test)]
mod tests {
    use pontoon_compose::{DeploymentInputs, DesiredStack};
    use pontoon_model::stack::DeploymentPhase;
    use pontoon_stack_types::{FileAccess, VersionFormat};

    use super::*;

    const FILE: &str = "services: {web: {image: a, ports: ['127.0.0.1:80:80']}}";

    fn shop() -> StackName {
        StackName::new("default", "shop")
    }

    fn version(file: &str) -> StackVersion {
        let files = [("compose.yaml".to_owned(), file.to_owned())].into();
        StackVersion { files, ..StackVersion::default() }
    }

    /// A deployment with Swarm semantics, after its migration.
    fn migrated(version: StackVersion) -> StackDeployment {
        let old = StackVersion { format: VersionFormat::Swarm, ..version.clone() };
        let mut deployment = StackDeployment::default();
        deployment.metadata.namespace = Some("default".to_owned());
        "shop".clone_into(&mut deployment.spec.stack);
        deployment.spec.version = version;
        deployment.spec.resolved_app = NextApp::new(&shop(), &old, None, &[]).store().unwrap();
        deployment.status.phase = DeploymentPhase::Succeeded;
        deployment
    }

    #[test]
    fn a_new_checkout_of_the_same_files_changes_no_service() {
        let mut old = version("services: {web: {image: a, volumes: [./html:/html]}}");
        old.files.insert("html/index.html".to_owned(), "hello".to_owned());
        let mut new = old.clone();
        old.file_modes.insert("html/index.html".to_owned(), 0o644);
        let private = FileAccess { mode: 0o600, ..FileAccess::default() };
        new.copied_files.insert("html/index.html".to_owned(), private);

        let history = [migrated(old)];
        let app = NextApp::new(&shop(), &new, None, &history).resolve().unwrap();
        let services = |app: App, version: &StackVersion| {
            let inputs = DeploymentInputs::default();
            DesiredStack::render(app, &shop(), version, &inputs).unwrap().services
        };
        let before = services(deployed_app(&history[0]).unwrap(), &history[0].spec.version);
        assert_eq!(services(app, &new), before);
    }

    #[test]
    fn only_a_new_source_gives_a_migrated_stack_its_ports() {
        let history = [migrated(version(FILE))];
        let mut with_variable = version(FILE);
        with_variable.variables.insert("A".to_owned(), "1".to_owned());

        let next_commit = StackVersion { commit: "readme".to_owned(), ..version(FILE) };

        for (version, origin, ports) in [
            (next_commit, None, 0),
            (version(FILE), history.first(), 0),
            (with_variable.clone(), history.first(), 0),
            (with_variable, None, 0),
            (version(&format!("{FILE}\n# changed")), None, 1),
        ] {
            let app = NextApp::new(&shop(), &version, origin, &history).resolve().unwrap();
            let inputs = DeploymentInputs::default();
            let desired = DesiredStack::render(app, &shop(), &version, &inputs).unwrap();
            assert_eq!(desired.services[0].spec.bound_ports().count(), ports, "{version:?}");
        }
    }
}
