//! Builds the commands that run the scripts. A command joins a few files, and calls one function.
//! Every command that loads a dump has its engine's loader.

mod compressed;

use crate::{DatabaseEngine, DumpPreset};

macro_rules! script {
    ($($name:literal),+) => {
        concat!($(include_str!(concat!("scripts/", $name, ".sh"))),+)
    };
}

/// Calls the function that the arguments name.
const CALL: &str = "\"$@\"";
/// A manager starts standard input with the login to try first. Both lines may be empty.
const READ_ADMIN: &str = "IFS= read -r admin_user\nIFS= read -r admin_password";

/// A tool that users run themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tool {
    /// The interactive client. The caller may append arguments.
    Connect,
    /// Writes a dump of the main database to standard output.
    Export,
    /// Replaces the main database with the dump on standard input.
    Import,
}

/// The group of files that has a function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Script {
    Admin,
    Client,
    Import,
    /// Copies between two servers.
    Copy,
    /// Only PostgreSQL has this.
    Upgrade,
    /// Upgrades with `pg_upgrade`. Only PostgreSQL has this.
    Convert,
    /// Loads the dump of a backup.
    Restore,
}

/// The command for `exec`. It reads the password from the container's environment.
#[must_use]
pub fn tool_command(engine: DatabaseEngine, tool: Tool) -> Vec<String> {
    let mut command = plain_tool_command(engine, tool);
    // The client sends the command in a URL, and only this one is near the limit.
    if (engine, tool) == (DatabaseEngine::Postgres, Tool::Import) {
        command[2] = compressed::compress(&command[2]);
    }
    command
}

fn plain_tool_command(engine: DatabaseEngine, tool: Tool) -> Vec<String> {
    let (script, function) = match tool {
        Tool::Connect => (Script::Client, "open_client"),
        Tool::Export => (Script::Client, "export_dump"),
        Tool::Import => (Script::Import, "import_dump"),
    };
    command(engine, script, "", function)
}

/// The command with which a manager calls a function.
#[must_use]
pub fn manager_command(engine: DatabaseEngine, script: Script, function: &str) -> Vec<String> {
    let mut command = command(engine, script, READ_ADMIN, function);
    if script == Script::Convert {
        command[2] = compressed::compress(&command[2]);
    }
    command
}

/// The command with which a backup dumps the database in the volume at this path.
#[must_use]
pub fn dump_command(preset: &DumpPreset, volume: &str) -> Vec<String> {
    let functions = match preset.scripts {
        DatabaseEngine::Postgres => script!("postgres/preset"),
        _ => script!("mariadb/preset"),
    };
    let script = join(&[functions, script!("preset"), CALL]);
    bash(&script, &[preset.name, "save", volume.trim_end_matches('/')])
}

/// The command that loads the output of [`dump_command`]. A backup stores it with the dump, so its
/// arguments must stay as they are.
#[must_use]
pub fn load_command(preset: &DumpPreset, volume: &str) -> Vec<String> {
    let script = join(&[&functions(preset.scripts, Script::Restore), CALL]);
    bash(&script, &[preset.name, "load", volume.trim_end_matches('/')])
}

/// The command to run for one that a backup has stored. A preset gets this release's loader, so that
/// its fixes also apply to older dumps. A user's own command stays.
#[must_use]
pub fn current_load_command(stored: &[String]) -> Vec<String> {
    if let [shell, _, script, name, action, volume] = stored
        && shell == "bash"
        && action == "load"
        && script.contains("\nload_files() {")
        && let Some(preset) = DumpPreset::named(name)
    {
        return load_command(&preset, volume);
    }
    stored.to_vec()
}

/// The command with which a node archives PostgreSQL. `archive.sh` lists the actions.
#[must_use]
pub fn archive_command(action: &str, volume: &str) -> Vec<String> {
    let script = join(&[script!("postgres/preset"), script!("postgres/archive")]);
    bash(&script, &["pontoon-archive", action, volume.trim_end_matches('/')])
}

/// The command for a step of `replay.sh`.
#[must_use]
pub fn replay_command(arguments: &[&str]) -> Vec<String> {
    let script = [script!("postgres/replay"), CALL].concat();
    bash(&script, &[&["replay"][..], arguments].concat())
}

/// The text of a program that runs in place of `postgres`, from a directory in `PATH`. See
/// `start.sh` and `tls.sh`. `image` must differ for each image. The script `pair` defines
/// `prepare_pair OPTION...`, which runs first, and may set `pair_options`.
#[must_use]
pub fn postgres_wrapper(image: &str, pair: &str) -> String {
    let image = image.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    let functions = join(&[script!("postgres/collation", "postgres/tls", "postgres/start"), pair]);
    format!("#!/bin/bash\n{functions}\npontoon_image=image-{image}\nstart_server \"$@\"\n")
}

fn bash(script: &str, arguments: &[&str]) -> Vec<String> {
    [&["bash", "-c", script][..], arguments].concat().into_iter().map(str::to_owned).collect()
}

fn command(engine: DatabaseEngine, script: Script, setup: &str, function: &str) -> Vec<String> {
    let shell = match engine {
        DatabaseEngine::Postgres | DatabaseEngine::Mariadb | DatabaseEngine::Mysql => "bash",
        // The Alpine variants of these have no bash.
        DatabaseEngine::Redis | DatabaseEngine::Valkey => "sh",
    };
    let text = join(&[&functions(engine, script), setup, CALL]);
    [shell, "-c", &text, engine.name(), function].map(str::to_owned).to_vec()
}

/// Adds `shared.sh`. A command may travel in a URL, so this leaves out comments and indentation.
fn join(parts: &[&str]) -> String {
    let parts = [script!("shared")].into_iter().chain(parts.iter().copied());
    let lines = parts.flat_map(str::lines).map(str::trim_start);
    Vec::from_iter(lines.filter(|line| !line.is_empty() && !line.starts_with('#'))).join("\n")
}

fn functions(engine: DatabaseEngine, script: Script) -> String {
    let files = match engine {
        DatabaseEngine::Postgres => [script!("postgres/common"), postgres(script)],
        DatabaseEngine::Mariadb | DatabaseEngine::Mysql => {
            [script!("mariadb/common"), mariadb(script)]
        }
        DatabaseEngine::Redis | DatabaseEngine::Valkey => [script!("redis/common"), redis(script)],
    };
    files.concat()
}

fn postgres(script: Script) -> &'static str {
    match script {
        Script::Admin => script!("postgres/collation", "postgres/admin"),
        Script::Client => script!("wait", "postgres/client"),
        Script::Import => script!("sniff", "space", "postgres/load", "postgres/import"),
        Script::Copy => script!(
            "space",
            "postgres/load",
            "postgres/server",
            "postgres/obstacle",
            "postgres/copy"
        ),
        Script::Upgrade => script!("postgres/obstacle", "postgres/upgrade"),
        Script::Convert => script!(
            "space",
            "postgres/collation",
            "postgres/server",
            "postgres/upgrade",
            "postgres/replay",
            "postgres/source",
            "postgres/seed"
        ),
        Script::Restore => script!("postgres/load", "postgres/server", "restore"),
    }
}

/// These also work with MySQL. They ask the server which of the two it is.
fn mariadb(script: Script) -> &'static str {
    match script {
        Script::Admin | Script::Copy | Script::Upgrade | Script::Convert => {
            script!("mariadb/admin")
        }
        Script::Client => script!("wait", "mariadb/client"),
        Script::Import => script!("sniff", "space", "mariadb/load", "mariadb/import"),
        Script::Restore => script!("mariadb/load", "mariadb/server", "restore"),
    }
}

fn redis(script: Script) -> &'static str {
    match script {
        Script::Admin | Script::Copy | Script::Upgrade | Script::Convert | Script::Restore => {
            script!("redis/admin")
        }
        Script::Client => script!("wait", "redis/client"),
        Script::Import => script!("sniff", "space", "redis/import"),
    }
}

#[cfg(test)]
mod tests;
