//! Builds the commands that run the scripts. A command has an engine's `common.sh` and one other
//! file, and calls one function.

use crate::{DatabaseEngine, DumpPreset};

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

/// The file that has a function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Script {
    Admin,
    Client,
    Import,
    /// Copies between two servers.
    Copy,
    /// Only PostgreSQL has this.
    Upgrade,
}

/// The command for `exec`. It reads the password from the container's environment.
#[must_use]
pub fn tool_command(engine: DatabaseEngine, tool: Tool) -> Vec<String> {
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
    command(engine, script, READ_ADMIN, function)
}

/// The command with which a backup makes a dump, or loads it. `action` is `dump` or `load`.
#[must_use]
pub fn preset_command(preset: &DumpPreset, action: &str, volume: &str) -> Vec<String> {
    let functions = match preset.scripts {
        DatabaseEngine::Postgres => include_str!("scripts/postgres/preset.sh"),
        _ => include_str!("scripts/mariadb/preset.sh"),
    };
    let script = [functions, include_str!("scripts/setting.sh"), include_str!("scripts/preset.sh")];
    bash(&script.concat(), &[preset.name, action, volume.trim_end_matches('/')])
}

/// The command with which a node archives PostgreSQL. `archive.sh` lists the actions.
#[must_use]
pub fn archive_command(action: &str, volume: &str) -> Vec<String> {
    let script = concat!(
        include_str!("scripts/postgres/preset.sh"),
        include_str!("scripts/setting.sh"),
        include_str!("scripts/postgres/archive.sh")
    );
    bash(script, &["pontoon-archive", action, volume.trim_end_matches('/')])
}

/// The command for a step of `replay.sh`.
#[must_use]
pub fn replay_command(arguments: &[&str]) -> Vec<String> {
    bash(include_str!("scripts/postgres/replay.sh"), &[&["replay"][..], arguments].concat())
}

fn bash(script: &str, arguments: &[&str]) -> Vec<String> {
    [&["bash", "-c", script][..], arguments].concat().into_iter().map(str::to_owned).collect()
}

fn command(engine: DatabaseEngine, script: Script, setup: &str, function: &str) -> Vec<String> {
    let (shell, files) = match engine {
        DatabaseEngine::Postgres => ("bash", postgres(script)),
        DatabaseEngine::Mariadb => ("bash", mariadb(script)),
        // The Alpine variants of these have no bash.
        DatabaseEngine::Redis | DatabaseEngine::Valkey => ("sh", redis(script)),
    };
    let sniffing = if script == Script::Import { include_str!("scripts/sniff.sh") } else { "" };
    let loads = matches!(script, Script::Import | Script::Copy);
    let space = if loads { include_str!("scripts/space.sh") } else { "" };
    let shared = include_str!("scripts/shared.sh");
    let parts = [shared, sniffing, space, files[0], files[1], setup, "\"$@\""];

    // The command travels in a URL, so it leaves out comments and indentation.
    let lines = parts.into_iter().flat_map(str::lines).map(str::trim_start);
    let lines: Vec<&str> =
        lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    [shell, "-c", &lines.join("\n"), engine.name(), function].map(str::to_owned).to_vec()
}

fn postgres(script: Script) -> [&'static str; 2] {
    let functions = match script {
        Script::Admin => include_str!("scripts/postgres/admin.sh"),
        Script::Client => include_str!("scripts/postgres/client.sh"),
        Script::Import => include_str!("scripts/postgres/import.sh"),
        Script::Copy => include_str!("scripts/postgres/copy.sh"),
        Script::Upgrade => include_str!("scripts/postgres/upgrade.sh"),
    };
    [include_str!("scripts/postgres/common.sh"), functions]
}

fn mariadb(script: Script) -> [&'static str; 2] {
    let functions = match script {
        Script::Admin | Script::Copy | Script::Upgrade => include_str!("scripts/mariadb/admin.sh"),
        Script::Client => include_str!("scripts/mariadb/client.sh"),
        Script::Import => include_str!("scripts/mariadb/import.sh"),
    };
    [include_str!("scripts/mariadb/common.sh"), functions]
}

fn redis(script: Script) -> [&'static str; 2] {
    let functions = match script {
        Script::Admin | Script::Copy | Script::Upgrade => include_str!("scripts/redis/admin.sh"),
        Script::Client => include_str!("scripts/redis/client.sh"),
        Script::Import => include_str!("scripts/redis/import.sh"),
    };
    [include_str!("scripts/redis/common.sh"), functions]
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Proxies and CDNs in front of the dashboard's port reject longer URLs.
    const URL_BYTES_MAX: usize = 15 << 10;

    #[test]
    fn a_load_is_stopped_when_the_disk_is_almost_full() {
        // The load is a process that only ends when it is told to.
        let load = r#"
            available_bytes() { if [ -n "${reserved:-}" ]; then echo 499; else echo 1000; fi; }
            sleep 20 &
            load=$!
            watch_space . kill "$load"
            wait "$load"
        "#;
        let script = [include_str!("scripts/shared.sh"), include_str!("scripts/space.sh"), load];
        let output = Command::new("sh").args(["-c", &script.concat()]).output().unwrap();

        assert_eq!(output.status.code(), Some(78));
        assert!(String::from_utf8_lossy(&output.stderr).contains("the disk is almost full"));
    }

    #[test]
    fn each_tool_has_its_function_and_fits_in_a_url() {
        for engine in DatabaseEngine::ALL {
            for tool in [Tool::Connect, Tool::Export, Tool::Import] {
                let command = tool_command(engine, tool);
                assert!(command[2].contains(&format!("\n{}() {{", command[4])), "{engine}");
                let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
                let encoded = command[2].bytes().map(|byte| if is_plain(byte) { 1 } else { 3 });
                assert!(encoded.sum::<usize>() < URL_BYTES_MAX, "{engine} {tool:?}");
            }
        }
    }
}
