//! Saves a kubeconfig that a manager has issued.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::Context;

use crate::client::contexts::write_private;

/// Writes the file atomically, with mode 0600. With `sudo` it belongs to the user who called that.
///
/// # Errors
/// If the file has other content, or cannot be written.
pub fn write_kubeconfig(file: &Path, config: &str) -> anyhow::Result<()> {
    let action = || format!("write {}", file.display());
    // If it is a link, replace the file behind it.
    let path = file.canonicalize().or_else(|_| std::path::absolute(file)).with_context(action)?;
    if path.exists() && !path.is_file() {
        anyhow::bail!("{} is not a file; give another name", file.display());
    }
    let existing = match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        existing => existing.with_context(action)?,
    };
    if !is_replaceable(&String::from_utf8_lossy(&existing), config) {
        anyhow::bail!(
            "{} already exists and would be overwritten; choose another name, and list both files in KUBECONFIG",
            file.display()
        );
    }
    std::fs::create_dir_all(path.parent().unwrap_or(&path)).with_context(action)?;
    write_private(&path, config.as_bytes()).with_context(action)?;
    #[cfg(unix)]
    {
        let id = |name| std::env::var(name).ok().and_then(|id| id.parse::<u32>().ok());
        std::os::unix::fs::chown(&path, id("SUDO_UID"), id("SUDO_GID")).with_context(action)?;
    }
    Ok(())
}

/// Whether the existing file is empty or an earlier kubeconfig of this command: the lines up to the
/// list of clusters, with the current context, are the same in all.
fn is_replaceable(existing: &str, config: &str) -> bool {
    let head = config.split_inclusive("clusters:\n").next().unwrap_or_default();
    existing.trim().is_empty() || existing.starts_with(head)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kubeconfig_replaces_only_its_own_kind() {
        let of = |context: &str| {
            format!(
                "apiVersion: v1\nkind: Config\ncurrent-context: {context}\nclusters:\n- name: a\n"
            )
        };
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("config");
        for existing in ["", " \n", &of("pontoon"), &(of("pontoon") + "- name: b\n")] {
            std::fs::write(&file, existing).unwrap();
            write_kubeconfig(&file, &of("pontoon")).unwrap();
            assert_eq!(std::fs::read_to_string(&file).unwrap(), of("pontoon"));
        }
        for existing in ["x", &of("minikube")] {
            std::fs::write(&file, existing).unwrap();
            let error = write_kubeconfig(&file, &of("pontoon")).unwrap_err().to_string();
            assert!(error.contains("KUBECONFIG"), "{error}");
            assert_eq!(std::fs::read_to_string(&file).unwrap(), existing);
        }
        let no_text = b"PK\x03\x04\xff\xfe";
        std::fs::write(&file, no_text).unwrap();
        write_kubeconfig(&file, &of("pontoon")).unwrap_err();
        assert_eq!(std::fs::read(&file).unwrap(), no_text);
    }
}
