//! Runs a Procfile's commands in an image that was built for its `web` process.

use super::ProcfileError;
use crate::command::{replacing_shell, without_buildpack_wrappers};
use crate::python::without_runners;
use crate::site;

/// Process 1 of a worker, which runs the command in `$1`. At SIGTERM it signals the main process
/// first, so that a program such as Celery can stop its own children. Shells and npm exit without
/// doing that, so it then signals whatever is left in the container, and waits for that too.
const SUPERVISOR: &str = "\
stop() { kill $!; wait $!; code=$?; kill -TERM -1; while kill -0 -1; do sleep 1; done; exit $code; }
trap 'stop 2>/dev/null' TERM
/bin/sh -c \"$1\" & wait $!";

/// The main program of a Go image.
const GO_PROGRAM: &str = "/usr/local/bin/app";

/// The entrypoint of a container that runs a shell command. It needs only `/bin/sh` and `sleep`.
#[must_use]
pub fn worker_entrypoint(name: &str, command: &str) -> [String; 5] {
    let command = replacing_shell(command).unwrap_or_else(|| command.to_owned());
    ["/bin/sh", "-c", SUPERVISOR, name, &command].map(str::to_owned)
}

/// False if a generated Dockerfile makes a static site, whose image has only a web server.
#[must_use]
pub fn has_runtime(dockerfile: &str) -> bool {
    let image = dockerfile.lines().rev().find_map(|line| line.strip_prefix("FROM "));
    image != Some(site::IMAGE)
}

/// Adapts a command that was written for a buildpack to the image of a generated Dockerfile.
/// `bin_names` are the project's own files in `bin`.
///
/// # Errors
/// If the command needs a tool that the image lacks.
pub fn command_in_image(
    command: &str,
    dockerfile: &str,
    bin_names: &[String],
) -> Result<String, ProcfileError> {
    let command = &*without_buildpack_wrappers(command);
    if dockerfile.contains("VIRTUAL_ENV=") {
        return without_runners(command);
    }

    // Heroku's Go buildpack installs programs in `bin`.
    let program = command.split([' ', '\t', ';', '&']).next().unwrap_or_default();
    let name = program.trim_start_matches("./").strip_prefix("bin/");
    let is_missing = |name: &str| {
        !name.contains(['.', '/'])
            && !bin_names.iter().any(|own| own == name)
            && !dockerfile.contains(&format!("-o bin/{name} "))
    };
    match name.is_some_and(is_missing) && dockerfile.contains(GO_PROGRAM) {
        true => Ok(command.replacen(program, GO_PROGRAM, 1)),
        false => Ok(command.to_owned()),
    }
}
