//! Fetches from the real `git`, behind a stand-in for a forge and behind the real `sshd`.

mod branches;
mod forge;
mod large_files;
mod local;
mod secure_shell;
mod submodules;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use pontoon_egress::Reach;
use pontoon_test_support::find_program;
use tempfile::TempDir;

use crate::{GitCommit, GitError, GitRequest, fetch};

/// `new NAME` enters a new repository, `link PATH NAME` records the commit of another at a path,
/// and `module PATH NAME URL` makes that a submodule.
const FUNCTIONS: &str = r#"
    new() { git init -q -b main $2 "$HOME/$1"; cd "$HOME/$1"; echo "$1" > name; }
    commit() { git add --ignore-removal .; git -c user.name=a -c user.email=a@a.test commit -qm a; }
    link() {
        mkdir -p "$1"
        git update-index --add --cacheinfo "160000,$(git -C "$HOME/$2" rev-parse HEAD),$1"
    }
    module() {
        link "$1" "$2"
        printf '[submodule "../%s"]\npath = %s\nurl = %s\n' "$1" "$1" "$3" >> .gitmodules
    }
    lfs() { git lfs install --local > /dev/null; git lfs track "$1" > /dev/null; }
"#;

/// A directory with repositories.
struct World(TempDir);

impl World {
    fn new(programs: &[&str]) -> Option<Self> {
        drop(pontoon_dial::tls::provider().as_ref().clone().install_default());
        let has_all = ["git"].iter().chain(programs).all(|name| find_program(name).is_some());
        has_all.then(|| Self(tempfile::tempdir().unwrap()))
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    fn sh(&self, script: &str) -> String {
        let mut shell = isolated("sh", self.path());
        let output = shell.args(["-ec", &format!("{FUNCTIONS}{script}")]).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    fn request(&self, url: &str) -> GitRequest {
        GitRequest { url: url.to_owned(), wants_files: true, ..GitRequest::default() }
    }

    /// Serves a request in a new directory. Unlike in the product, it may reach this machine.
    fn read(&self, request: &GitRequest) -> Result<Fetched, GitError> {
        let directory = tempfile::tempdir_in(self.path()).unwrap().keep();
        let request = GitRequest { directory, ..request.clone() };
        let commit = fetch::read(&request, Reach::AnyServer).map_err(|error| GitError::of(&*error));
        Ok(Fetched { commit: commit?, root: request.work_tree() })
    }

    /// Asserts that a request fails for good, with these parts in its message.
    #[track_caller]
    fn refuses(&self, request: &GitRequest, parts: &[&str]) {
        let error = self.read(request).unwrap_err();
        assert!(parts.iter().all(|part| error.message.contains(part)), "{error}");
        assert_eq!(error.retry_in, None, "{error}");
    }

    /// Asserts that the product's rules for addresses refuse a request to a test's server.
    #[track_caller]
    fn refuses_loopback(&self, request: &GitRequest) {
        let request = GitRequest { directory: self.path().to_owned(), ..request.clone() };
        let error = GitError::of(&*fetch::read(&request, Reach::OtherMachines).unwrap_err());
        assert!(error.message.contains("loopback") && error.retry_in.is_none(), "{error}");
    }
}

/// A command that reads no configuration of this machine or its user.
fn isolated(program: &str, home: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).current_dir(home);
    command.env("HOME", home).env("GIT_CONFIG_NOSYSTEM", "1");
    command
}

#[derive(Debug)]
struct Fetched {
    commit: GitCommit,
    root: PathBuf,
}

impl Fetched {
    fn text(&self, path: &str) -> String {
        fs::read_to_string(self.root.join(path)).unwrap().trim().to_owned()
    }
}
