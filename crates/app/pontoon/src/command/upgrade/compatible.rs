//! Checks before an upgrade or downgrade that the other version supports this node's options and
//! state.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail};
use pontoon_admin_types::cluster::status::Status;
use pontoon_config::OLDEST_PROTOCOL;

use crate::command::install::EnvironmentFile;

/// Checks that a version accepts the daemon's options and supports the cluster's protocol version.
///
/// # Errors
/// The problem, with advice.
pub(super) fn check(
    binary: &Path,
    version: &str,
    settings: &EnvironmentFile,
    status: &Status,
) -> anyhow::Result<()> {
    let options = settings.options();
    let arguments: Vec<&str> =
        ["daemon"].into_iter().chain(options.iter().map(String::as_str)).collect();
    accepts(binary, &arguments).with_context(|| {
        format!(
            "pontoon {version} does not support the options in /etc/default/pontoon; change them first"
        )
    })?;
    // A worker doesn't know the cluster's protocol, but its managers need at least this one.
    let protocol = status.cluster_protocol.unwrap_or(OLDEST_PROTOCOL);
    if accepts(binary, &["daemon", &format!("--protocol={protocol}")]).is_err() {
        bail!(
            "the cluster's data uses protocol version {protocol}, which pontoon {version} does \
             not support. Use a newer binary. To run {version} anyway, restore a backup from \
             before the upgrade with `pontoon store snapshot restore` (see \
             docs/guides/recovery.md)"
        );
    }
    Ok(())
}

/// Whether a binary accepts these arguments. With `--help` it parses them without running the
/// command.
///
/// # Errors
/// The binary's error message.
fn accepts(binary: &Path, arguments: &[&str]) -> anyhow::Result<()> {
    let out = Command::new(binary).args(arguments).arg("--help").env_clear().output()?;
    if out.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&out.stderr);
    bail!("{}", stderr.lines().next().unwrap_or_default().trim_start_matches("error: "))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::command::install::Layout;

    /// A stub of a release that has neither protocol 11 nor `--max-pods`.
    const OLD_RELEASE: &str = "#!/bin/sh\nfor word; do\ncase $word in --protocol=11|--max-pods*) \
                         echo \"error: unexpected argument '$word'\" >&2; exit 2;; esac\ndone\n";

    #[test]
    fn incompatible_versions_are_refused_with_advice() {
        let root = tempfile::tempdir().unwrap();
        let binary = root.path().join("pontoon");
        // A child writes it. A command that another test starts would inherit a descriptor of this
        // process, and a file cannot be executed while it is open for writing.
        let write = ["-c", "printf %s \"$0\" > \"$1\"", OLD_RELEASE];
        assert!(Command::new("sh").args(write).arg(&binary).status().unwrap().success());
        fs::set_permissions(&binary, fs::Permissions::from_mode(0o755)).unwrap();
        fs::create_dir_all(root.path().join("etc/default")).unwrap();
        let layout = Layout::new(root.path(), Path::new("/usr/local"));
        let check = |options: &str, cluster_protocol: Option<u32>| {
            let status = Status { cluster_protocol, ..Status::default() };
            let text = format!("PONTOON_OPTIONS=\"{options}\"\n");
            fs::write(root.path().join("etc/default/pontoon"), text).unwrap();
            check(&binary, "0.6.0", &EnvironmentFile::read(&layout).unwrap(), &status)
        };
        check("--node-name=a", Some(10)).unwrap();
        check("", None).unwrap();
        let refused = format!("{:#}", check("--max-pods=9", None).unwrap_err());
        assert!(refused.contains("/etc/default/pontoon") && refused.contains("'--max-pods=9'"));
        let refused = check("", Some(11)).unwrap_err().to_string();
        assert!(refused.contains("version 11") && refused.contains("backup"), "{refused}");
    }
}
