//! Identifies the working copy that a deploy comes from, so that a plan can tell your own changes
//! from somebody else's.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::Path;

use data_encoding::HEXLOWER;
use pontoon_build_wire::wire_path;
use pontoon_stack_types::Checkout;
use sha2::{Digest, Sha256};

use super::git_head::is_committed;
use crate::client::contexts::Contexts;

const ID_BYTES: usize = 12;
/// Most CI services set `CI`. Jenkins, Azure Pipelines, TeamCity and CodeBuild set the others.
const CI_VARIABLES: [&str; 5] =
    ["CI", "JENKINS_URL", "TF_BUILD", "TEAMCITY_VERSION", "CODEBUILD_BUILD_ID"];

/// Whether this command runs in a CI job.
pub(crate) fn is_ci() -> bool {
    let is_on = |value: std::ffi::OsString| !["", "false", "0"].iter().any(|off| value == *off);
    CI_VARIABLES.iter().filter_map(std::env::var_os).any(is_on)
}

/// The checkout in a directory, whose version has read these env files.
pub(super) fn describe(directory: &Path, env_files: &[String]) -> Checkout {
    let tracked = env_files.iter().filter(|file| is_committed(&directory.join(file)));
    Checkout {
        id: id(directory),
        directory: directory.canonicalize().map(|path| wire_path(&path)).unwrap_or_default(),
        symlinks: BTreeMap::new(),
        is_ci: is_ci(),
        user: String::new(),
        tracked_env_files: tracked.cloned().collect(),
    }
}

/// The same for each deploy from this directory, by this account on this computer.
pub(super) fn id(directory: &Path) -> String {
    let directory = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
    let stored = Contexts::path().ok().map(|path| path.with_file_name("computer-id"));
    hash(&computer_id(Path::new("/etc/machine-id"), stored.as_deref()), &directory)
}

fn hash(computer: &str, directory: &Path) -> String {
    let digest = Sha256::new()
        .chain_update(format!("pontoon checkout\0{computer}\0"))
        .chain_update(directory.as_os_str().as_encoded_bytes())
        .finalize();
    HEXLOWER.encode(&digest[..ID_BYTES])
}

/// Combines the machine ID with a random one that is `stored` next to the contexts. Neither is
/// enough: macOS and Windows have no machine ID, containers can share the one in their image, and
/// a home directory can be read-only.
fn computer_id(machine: &Path, stored: Option<&Path>) -> String {
    let machine = read_id(machine).unwrap_or_default();
    let random = stored.and_then(|path| read_id(path).or_else(|| create_id(path)));
    format!("{machine} {}", random.unwrap_or_default())
}

fn read_id(path: &Path) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    Some(text.trim().to_owned()).filter(|id| !id.is_empty())
}

/// `None` if it can't be stored, since it would then differ for each command.
fn create_id(path: &Path) -> Option<String> {
    fs::create_dir_all(path.parent()?).ok()?;
    let mut file = tempfile::NamedTempFile::new_in(path.parent()?).ok()?;
    writeln!(file, "{}", uuid::Uuid::new_v4()).ok()?;
    // If another command was faster, its ID counts.
    drop(file.persist_noclobber(path));
    read_id(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_depends_on_the_computer_and_the_directory() {
        let id = |computer, directory| hash(computer, Path::new(directory));
        assert_ne!(id("a", "/shop"), id("b", "/shop"));
        assert_ne!(id("a", "/shop"), id("a", "/copy/shop"));
        assert!(id("a", "/shop").chars().all(|digit| digit.is_ascii_hexdigit()));
    }

    #[test]
    fn homes_with_the_same_machine_id_get_different_stable_ids() {
        let root = tempfile::tempdir().unwrap();
        let machine = root.path().join("machine-id");
        fs::write(&machine, "from-the-image").unwrap();
        let id = |home: &str| {
            let stored = root.path().join(home).join("computer-id");
            computer_id(&machine, Some(stored.as_path()))
        };

        let first = id("ann");
        assert_eq!(id("ann"), first);
        assert_ne!(id("bob"), first);
        // Nothing can be stored below a regular file.
        assert_eq!(id("machine-id"), computer_id(&machine, None));
    }
}
