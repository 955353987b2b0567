//! Where the sources and the build output are.
//!
//! Every checkout, and CI's clone, is built in the same directory: its files are copied to `source`
//! there, and cargo writes to `target`. So nothing is compiled twice for being in another checkout.

// The directory is `/var/cache/pontoon-build` for root and `~/.cache/pontoon-build` for other
// users. Set `PONTOON_BUILD_DIR` to move it. It uses about 25 GB, mostly for incremental
// compilation, and xtask clears that cache when you have less than 15 GiB free. When no task is
// running, you can safely delete any of these entries:
//
// - `source`: The copy of your checkout
// - `target/TRIPLE`: Cargo's output. The binary under test is `debug/pontoon`
// - `target/tools`: Clients, servers, linters, images and the lab
// - `target/site`: The docs site
// - `fuzz`: The binary, corpus and log for each fuzz target
// - `xtask`: The build of xtask that `.ci/run` uses
// - `times.txt`: Timings from the last full runs
//
// Tests use the `test` profile (`Cargo.toml`), which enables debug assertions and optimizes the
// daemon's hot crates and libraries. Most of their unit tests
// (`crates/testing/xtask/rustc-wrapper`) stay unoptimized. Debug info is always off, so set
// `CARGO_PROFILE_DEV_DEBUG=true` if you need a debugger.

// Every checkout is copied to one fixed path, because Cargo can't share a build otherwise: it
// compares file times, `CARGO_MANIFEST_DIR` keeps the first build's path, and features follow the
// selected packages. Only files whose content differs are written. Tasks therefore wait for each
// other, and a test that rewrites a file changes the copy, which `PONTOON_UPDATE=1` brings back
// unless the file is new. CI runs every test once, because a retry would hide races.

mod mirror;

use std::env;
use std::ffi::OsStr;
use std::fs::{self, File, TryLockError};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::command::{self, CommandExt};

/// With this package selected, every dependency has the features of the whole workspace.
pub(crate) const FEATURES_PACKAGE: &str = "pontoon-test-features";
/// The variable that names another build directory.
const BUILD_DIR_VARIABLE: &str = "PONTOON_BUILD_DIR";
/// Cargo starts rustc through this script for the crates of the workspace.
const RUSTC_WRAPPER: &str = "crates/testing/xtask/rustc-wrapper";

/// With less free space, the compiler's incremental state is removed.
const FREE_GIB_MIN: u64 = 15;

/// A checkout and the build directory. Other tasks wait until it is dropped.
pub(crate) struct Workspace {
    checkout: PathBuf,
    /// The copy of the checkout, in which everything is built and tested.
    pub(crate) root: PathBuf,
    /// Its files, by their paths from the root.
    pub(crate) files: Vec<String>,
    pub(crate) build_dir: BuildDir,
    /// The variable with rustc's flags for this computer's platform.
    pub(crate) rustflags_variable: String,
    rustc_wrapper: PathBuf,
    _lock: File,
}

impl Workspace {
    /// Takes the build directory, and copies the checkout around the current directory into it.
    pub(crate) fn open() -> Result<Self> {
        let (checkout, build_dir) = (checkout()?, BuildDir::locate()?);
        ensure!(
            !build_dir.0.starts_with(&checkout),
            "{} is in the checkout; set {BUILD_DIR_VARIABLE} to a directory outside it",
            build_dir.0.display()
        );
        let lock = build_dir.lock().with_context(|| {
            format!("cannot use {}; set {BUILD_DIR_VARIABLE}", build_dir.0.display())
        })?;

        let (root, files) = (build_dir.source(), list_files(&checkout)?);
        mirror::update(&checkout, &files, &root)?;
        let rustc_wrapper = build_dir.name_by_content(&root.join(RUSTC_WRAPPER))?;

        let host = command::new("rustc").args(["--print", "host-tuple"]).read()?;
        build_dir.make_room(host.trim())?;

        let host = host.trim().to_uppercase().replace('-', "_");
        let rustflags_variable = format!("CARGO_TARGET_{host}_RUSTFLAGS");
        Ok(Self {
            checkout,
            root,
            files,
            build_dir,
            rustflags_variable,
            rustc_wrapper,
            _lock: lock,
        })
    }

    /// A path in the directory for downloaded programs.
    pub(crate) fn tools(&self, path: impl AsRef<Path>) -> PathBuf {
        self.build_dir.tools().join(path)
    }

    /// A command that runs in the root of the workspace. Cargo has the same settings in all of
    /// them, also if a script starts it.
    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = command::new(program);
        command.current_dir(&self.root).env("CARGO_TARGET_DIR", self.build_dir.target());

        // Cargo turns this off in CI, and would then build every crate of the workspace again.
        if env::var_os("CI").is_some() {
            command.env("CARGO_INCREMENTAL", "1");
        }

        // Tests start the binary thousands of times. At a fixed address it has nothing to relocate.
        let fixed_address = "-C relocation-model=static";
        command.env(&self.rustflags_variable, fixed_address).env("RUSTDOCFLAGS", fixed_address);
        command.env("RUSTC_WORKSPACE_WRAPPER", &self.rustc_wrapper);
        command
    }

    /// Does some work, and copies the files that it has changed back to the checkout.
    pub(crate) fn keep_changes(&self, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let read = |dir: &Path, file: &str| fs::read(dir.join(file)).ok();
        let before: Vec<_> = self.files.iter().map(|file| read(&self.root, file)).collect();

        work()?;

        for (file, before) in self.files.iter().zip(before) {
            if let Some(after) = read(&self.root, file).filter(|now| Some(now) != before.as_ref()) {
                ensure!(read(&self.checkout, file) == before, "{file} was edited during the run");
                eprintln!("updating {file}");
                fs::write(self.checkout.join(file), after)
                    .with_context(|| format!("cannot update {file}"))?;
            }
        }
        Ok(())
    }
}

/// The directory that all checkouts share. Anything in it can be removed between two tasks.
pub(crate) struct BuildDir(PathBuf);

impl BuildDir {
    pub(crate) fn locate() -> Result<Self> {
        let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
        if let Some(dir) = variable(BUILD_DIR_VARIABLE) {
            return Ok(Self(std::path::absolute(dir)?));
        }

        // Tests run some programs as other users, who cannot enter root's home directory.
        let caches = if command::is_root() {
            Some(PathBuf::from("/var/cache"))
        } else {
            let in_home = || Some(env::home_dir()?.join(".cache"));
            variable("XDG_CACHE_HOME").map(PathBuf::from).or_else(in_home)
        };
        let caches =
            caches.with_context(|| format!("no home directory; set {BUILD_DIR_VARIABLE}"))?;
        Ok(Self(caches.join("pontoon-build")))
    }

    fn source(&self) -> PathBuf {
        self.0.join("source")
    }

    /// Cargo's target directory.
    pub(crate) fn target(&self) -> PathBuf {
        self.0.join("target")
    }

    pub(crate) fn tools(&self) -> PathBuf {
        self.target().join("tools")
    }

    /// Has a directory for each fuzz target.
    pub(crate) fn fuzz(&self) -> PathBuf {
        self.0.join("fuzz")
    }

    /// The file with the times of the latest runs.
    pub(crate) fn times(&self) -> PathBuf {
        self.0.join("times.txt")
    }

    /// Copies a script to a path that changes with its content. Cargo watches only the path of a
    /// wrapper.
    fn name_by_content(&self, script: &Path) -> Result<PathBuf> {
        let content =
            fs::read(script).with_context(|| format!("cannot read {}", script.display()))?;
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(content);

        let copy = self.target().join(format!("rustc-wrapper-{hash:016x}"));
        fs::create_dir_all(self.target())?;
        fs::copy(script, &copy).with_context(|| format!("cannot write {}", copy.display()))?;
        Ok(copy)
    }

    /// Cargo keeps the state of every former version and profile, and each takes gigabytes. Without
    /// it nothing is compiled again, but the next change of each crate takes longer.
    fn make_room(&self, host: &str) -> Result<()> {
        let state = self.target().join(host).join("debug/incremental");
        let df = command::new("df").args(["--output=avail", "-k"]).arg(&self.0).read()?;
        let free_kib = df.split_whitespace().last().and_then(|word| word.parse::<u64>().ok());

        if state.exists() && free_kib.is_some_and(|kib| kib >> 20 < FREE_GIB_MIN) {
            eprintln!("less than {FREE_GIB_MIN} GiB are free; removing {}", state.display());
            fs::remove_dir_all(&state)
                .with_context(|| format!("cannot remove {}", state.display()))?;
        }
        Ok(())
    }

    /// Waits for the directory. Tests read their data from it, so a task holds it to its end.
    fn lock(&self) -> Result<File> {
        fs::create_dir_all(&self.0)?;

        // The lock file also marks the directory as ours: a task removes what it finds in `source`.
        let path = self.0.join("pontoon-build.lock");
        ensure!(path.exists() || !self.source().exists(), "it has a `source` that is not ours");
        let lock = File::create(path)?;

        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => {
                eprintln!("waiting for another `cargo xtask`, which uses {}", self.0.display());
                lock.lock()?;
            }
            result => result?,
        }
        Ok(lock)
    }
}

/// The root of the checkout around the current directory.
pub(crate) fn checkout() -> Result<PathBuf> {
    let args = ["locate-project", "--workspace", "--message-format=plain"];
    let manifest = command::new("cargo").args(args).read()?;
    Ok(Path::new(manifest.trim_end()).with_file_name(""))
}

/// The files and links that git tracks or would add.
fn list_files(checkout: &Path) -> Result<Vec<String>> {
    let mut git = command::new("git");
    git.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard", "--deduplicate"]);
    let listed = git.current_dir(checkout).read().context("cannot list the checkout's files")?;

    // git also lists a deleted file until the deletion is staged, and nested repositories.
    let is_file =
        |path: &&str| checkout.join(path).symlink_metadata().is_ok_and(|file| !file.is_dir());
    Ok(listed.split_terminator('\0').filter(is_file).map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_wrapper_has_another_path() {
        let dir = tempfile::tempdir().unwrap();
        let (build_dir, script) = (BuildDir(dir.path().to_owned()), dir.path().join("script"));

        let [first, changed, restored] = ["a", "b", "a"].map(|content| {
            fs::write(&script, content).unwrap();
            build_dir.name_by_content(&script).unwrap()
        });

        assert_ne!(first, changed);
        assert_eq!(first, restored);
        assert_eq!(fs::read_to_string(changed).unwrap(), "b");
    }

    #[test]
    fn a_directory_with_other_sources_is_refused() {
        let [ours, foreign] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [ours, foreign] = [&ours, &foreign].map(|dir| BuildDir(dir.path().to_owned()));
        ours.lock().unwrap();

        for dir in [&ours, &foreign] {
            fs::create_dir(dir.source()).unwrap();
        }

        ours.lock().unwrap();
        assert_eq!(foreign.lock().unwrap_err().to_string(), "it has a `source` that is not ours");
    }
}
