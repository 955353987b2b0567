//! New versions of a stack that still runs Swarm services.

use pontoon_stack_types::StackVersion;

use crate::error::{ComposeError, ComposeResult};

const OWNER_EXECUTES: u32 = 0o100;

/// Gives a new version the format of the earlier one. Until the upgrade is final, 0.6.0 may come
/// back, and would otherwise publish the stack's loopback ports and turn its copies into volumes.
pub(super) fn keep_format(version: &mut StackVersion, earlier: &StackVersion) -> ComposeResult<()> {
    if !earlier.format.is_swarm() || !earlier.is_deployable() {
        return Ok(());
    }
    if let Some(path) = version.project_volumes.keys().next() {
        return Err(ComposeError::new(format!(
            "the path {path} can't become a volume while the cluster's upgrade can still be rolled \
             back; use a named volume, add `:ro`, or deploy again one hour after the upgrade"
        )));
    }

    version.format = earlier.format;
    use_plain_modes(version);
    Ok(())
}

/// The copies of a Swarm service belong to root, and only keep their executable bits.
pub(super) fn use_plain_modes(version: &mut StackVersion) {
    version.copied_entries.clear();
    for (path, access) in std::mem::take(&mut version.copied_files) {
        let mode = if access.mode & OWNER_EXECUTES == 0 { 0o644 } else { 0o755 };
        version.file_modes.insert(path, mode);
    }
}

#[cfg(test)]
mod tests {
    use pontoon_stack_types::VersionFormat;

    use super::*;
    use crate::App;
    use crate::kept::tests::{project, shop};

    const FILES: [(&str, &str); 2] = [("html/index.html", "new"), ("app.ini", "new")];

    fn file(mounts: &str) -> String {
        format!("services: {{web: {{image: a, ports: ['127.0.0.1:80:80'], volumes: [{mounts}]}}}}")
    }

    /// As 0.6.0 stores a stack with Swarm semantics.
    fn stored(mounts: &str, format: VersionFormat) -> StackVersion {
        let mut version = StackVersion { format, ..StackVersion::default() };
        version.files.insert("compose.yaml".to_owned(), file(mounts));
        version.files.extend(FILES.map(|(path, _)| (path.to_owned(), "old".to_owned())));
        version.file_modes.insert("html/index.html".to_owned(), 0o644);
        version
    }

    fn volumes(version: &StackVersion) -> String {
        Vec::from_iter(version.project_volumes.keys().map(String::as_str)).join(" ")
    }

    #[test]
    fn copies_stay_copies_until_their_mount_changes() {
        let mounts = "./html:/html, './app.ini:/app.ini:rw'";
        let mut version = stored(mounts, VersionFormat::Current);
        for _ in 0..2 {
            version = project(&file(&format!("{mounts}, ./new:/new")), &FILES, &version).unwrap();
            assert_eq!(volumes(&version), "new");

            let app = App::resolve(&shop(), &version).unwrap();
            assert_eq!(app.services[0].copies["/html"]["index.html"].content, b"new");
            assert_eq!(app.services[0].spec.bound_ports().count(), 1);
        }

        let changed = file("'./html:/html:rw', ./app.ini:/app.ini");
        assert_eq!(volumes(&project(&changed, &FILES, &version).unwrap()), "app.ini html");
    }

    #[test]
    fn copies_stay_copies_if_only_swarm_accepts_the_earlier_file() {
        let mut earlier = stored("./html:/html", VersionFormat::Current);
        let text = file("./html:/html").replace("image: a", "image: a, pid: 'service:b'");
        earlier.files.insert("compose.yaml".to_owned(), text);
        assert!(App::resolve(&shop(), &earlier).is_err());

        assert_eq!(volumes(&project(&file("./html:/html"), &FILES, &earlier).unwrap()), "");
    }

    #[test]
    fn a_large_or_missing_copy_does_not_become_a_volume() {
        let large = "a".repeat(500 << 10);
        let mut earlier = stored("'./html:/html:ro'", VersionFormat::Current);
        earlier.files.insert("html/index.html".to_owned(), large.clone());
        let files = [("html/index.html", large.as_str())];
        assert_eq!(volumes(&project(&file("'./html:/html:ro'"), &files, &earlier).unwrap()), "");

        let earlier = stored("./html:/html", VersionFormat::Current);
        let error = project(&file("./html:/html"), &[], &earlier).unwrap_err();
        assert!(error.contains("./html has been a read-only copy"), "{error}");
    }

    #[test]
    fn before_the_migration_a_new_version_keeps_the_old_format() {
        let earlier = stored("./html:/html", VersionFormat::Swarm);
        let version = project(&file("./html:/html"), &FILES, &earlier).unwrap();
        assert!(version.format.is_swarm() && version.copied_files.is_empty());
        assert_eq!(version.file_modes, earlier.file_modes);

        let app = App::resolve(&shop(), &version).unwrap();
        assert_eq!(app.services[0].copies["/html"]["index.html"].content, b"new");
        assert_eq!(app.services[0].spec.bound_ports().count(), 0);

        let error = project(&file("./new:/new"), &FILES, &earlier).unwrap_err();
        assert!(error.contains("can't become a volume"), "{error}");
    }
}
