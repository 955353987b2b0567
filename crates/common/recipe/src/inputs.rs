//! What a stack gives to the build of a generated Dockerfile, also after the user has kept that.

use std::collections::BTreeMap;

use crate::node::WORKSPACE_DEPTH_MAX;
use crate::storage::{DatabaseMode, driver};

/// The port on which the program is to listen.
pub const ARGUMENT_PORT: &str = "PONTOON_PORT";
pub(crate) const ARGUMENT_VOLUMES: &str = "PONTOON_VOLUMES";
/// `postgres` or `mysql`, if the image is to connect the app to such a server.
pub(crate) const ARGUMENT_DRIVER: &str = "PONTOON_DRIVER";
/// The build context, relative to the Dockerfile, such as `../..` for an app in a workspace.
pub(crate) const ARGUMENT_CONTEXT: &str = "PONTOON_CONTEXT";
/// Secrets are not part of a step's cache key, so this argument has to change with the variables.
pub const ARGUMENT_VARIABLES_HASH: &str = "PONTOON_VARIABLES_HASH";
/// The secret that has [`BuildInputs::script`].
pub const SECRET_VARIABLES: &str = "pontoon-variables";

/// The script is passed as one variable, for which Linux allows 128 KiB.
const SCRIPT_BYTES_MAX: usize = 120 << 10;
/// These would hide the build's tools, or leave out its development dependencies.
const ONLY_AT_RUN_TIME: [&str; 3] = ["HOME", "NODE_ENV", "PATH"];

/// The settings of a service that its image depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BuildInputs {
    /// The port that requests are sent to.
    pub port: Option<u16>,
    /// The paths at which volumes are mounted.
    pub volumes: Vec<String>,
    /// The paths of all writable mounts that outlast a container, including host paths.
    pub mounts: Vec<String>,
    pub variables: BTreeMap<String, String>,
}

/// Whether a Dockerfile asks for [`BuildInputs`], as each generated one does.
#[must_use]
pub fn takes_inputs(dockerfile: &str) -> bool {
    let declared = dockerfile.lines().filter_map(|line| line.trim().strip_prefix("ARG "));
    let mut names = declared.filter_map(|argument| argument.split('=').next());
    names.any(|name| [ARGUMENT_PORT, ARGUMENT_VOLUMES, ARGUMENT_VARIABLES_HASH].contains(&name))
}

/// How many directories above a Dockerfile that [`takes_inputs`] its build context is.
#[must_use]
pub fn context_levels(dockerfile: &str) -> usize {
    let prefix = format!("ARG {ARGUMENT_CONTEXT}=");
    let path = dockerfile.lines().find_map(|line| line.trim().strip_prefix(&prefix));
    let parents = path.unwrap_or_default().split('/').take_while(|part| *part == "..");
    parents.count().min(WORKSPACE_DEPTH_MAX)
}

impl BuildInputs {
    /// The build's arguments, except for [`ARGUMENT_VARIABLES_HASH`].
    #[must_use]
    pub fn arguments(&self) -> BTreeMap<String, String> {
        let mut arguments = BTreeMap::new();
        if let Some(port) = self.port.or_else(|| self.variables.get("PORT")?.parse().ok()) {
            arguments.insert(ARGUMENT_PORT.to_owned(), port.to_string());
        }
        if !self.volumes.is_empty() {
            arguments.insert(ARGUMENT_VOLUMES.to_owned(), self.volumes.join(":"));
        }
        let uses_server = DatabaseMode::of(&self.variables) == Some(DatabaseMode::Server);
        if let Some(driver) = driver(&self.variables).filter(|_| uses_server) {
            arguments.insert(ARGUMENT_DRIVER.to_owned(), driver.to_owned());
        }
        arguments
    }

    /// A shell script that exports the variables whose names a shell allows.
    ///
    /// # Errors
    /// If they are too large.
    pub fn script(&self) -> Result<String, String> {
        let is_exported = |name: &str| {
            name.starts_with(|c: char| !c.is_ascii_digit())
                && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
                && !ONLY_AT_RUN_TIME.contains(&name)
        };
        let exported = self.variables.iter().filter(|(name, _)| is_exported(name));
        // Quoting in another way would change the script's hash, and so rebuild every image.
        let lines = exported
            .map(|(name, value)| format!("export {name}='{}'\n", value.replace('\'', r"'\''")));

        let script = String::from_iter(lines);
        if script.len() > SCRIPT_BYTES_MAX {
            return Err(format!(
                "a build takes at most {} KiB of variables; put large values into files",
                SCRIPT_BYTES_MAX >> 10
            ));
        }
        Ok(script)
    }
}
