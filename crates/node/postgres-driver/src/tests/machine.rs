//! Containers of the tests' PostgreSQL image, made with `unshare`. They share a network namespace.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command as Program, Stdio};
use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use pontoon_test_support::{find_program, is_root, skip_or_fail};
use tempfile::TempDir;

use crate::{Command, Container, ExecError, Process, new_certificate, start_script};

const ENVIRONMENT: [&str; 7] = [
    "PATH=/.pontoon:/usr/local/bin:/usr/sbin:/usr/bin:/usr/lib/postgresql/17/bin",
    "PGDATA=/var/lib/postgresql/data",
    "PG_MAJOR=17",
    "POSTGRES_USER=owner",
    "POSTGRES_DB=postgres",
    "POSTGRES_PASSWORD=secret",
    "PGPASSWORD=secret",
];

/// Takes the image's directory, the machine's, and a command.
const ENTER: &str = r#"
    cd "$1"
    mount -t proc proc proc
    mount -t tmpfs tmpfs dev
    for device in null zero urandom; do touch dev/$device; mount --bind /dev/$device dev/$device; done
    ln -s /proc/self/fd dev/fd
    mkdir -m 1777 dev/shm
    mount -t tmpfs tmpfs run/postgresql
    mount --bind "$2/data" var/lib/postgresql/data
    mount --bind "$2/wrapper" .pontoon
    mount -t tmpfs tmpfs .pontoon/tls
    shift 2
    exec chroot . /usr/bin/env -i "$@""#;

/// The unpacked image, and the network.
pub(super) struct Site {
    directory: TempDir,
    /// Holds the network namespace until its input is closed.
    network: Child,
}

impl Site {
    /// `None` if the test is skipped.
    pub(super) fn new() -> Option<Arc<Self>> {
        let Some(archives) = std::env::var_os("PONTOON_IMAGES").map(PathBuf::from) else {
            skip_or_fail("the images are missing: `cargo xtask test` makes them");
            return None;
        };
        if !is_root()
            || ["unshare", "nsenter", "ip"].into_iter().any(|it| find_program(it).is_none())
        {
            return None;
        }

        let directory = tempfile::tempdir().unwrap();
        let unpack = r#"mkdir "$1" && cd "$1" && mkdir -p proc dev .pontoon &&
            for layer in base postgres; do tar -xOf "$2" $layer.layer | tar -x --numeric-owner; done"#;
        let mut shell = Program::new("sh");
        shell.args(["-c", unpack, "sh"]).arg(directory.path().join("image"));
        assert!(shell.arg(archives.join("postgres.tar")).status().unwrap().success());

        let mut unshare = Program::new("unshare");
        unshare.args([
            "--net",
            "sh",
            "-c",
            "PATH=$PATH:/usr/sbin ip link set lo up && echo && exec cat",
        ]);
        let mut network = unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        std::io::Read::read_exact(network.stdout.as_mut().unwrap(), &mut [0]).unwrap();
        Some(Arc::new(Self { directory, network }))
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.network.wait().ok();
    }
}

/// A volume, and the container that runs on it.
pub(super) struct Machine {
    site: Arc<Site>,
    directory: PathBuf,
    /// The parent of the container's first process.
    container: Mutex<Option<Child>>,
}

impl Machine {
    pub(super) fn new(site: &Arc<Site>, name: &str) -> Arc<Self> {
        let directory = site.directory.path().join(name);
        fs::create_dir_all(directory.join("wrapper/tls")).unwrap();
        fs::create_dir(directory.join("data")).unwrap();
        Arc::new(Self { site: Arc::clone(site), directory, container: Mutex::default() })
    }

    pub(super) fn data(&self) -> PathBuf {
        self.directory.join("data")
    }

    pub(super) fn log(&self) -> String {
        fs::read_to_string(self.directory.join("log")).unwrap_or_default()
    }

    pub(super) fn start(&self, is_member: bool, command: &[&str]) {
        self.kill();
        let wrapper = self.directory.join("wrapper");
        write(&wrapper.join("postgres"), &wrapper_text(is_member));
        if is_member {
            write(&wrapper.join("tls.pem"), &new_certificate().unwrap());
        }

        let log =
            fs::File::options().create(true).append(true).open(self.directory.join("log")).unwrap();
        let mut program = Program::new("nsenter");
        program.arg(format!("--net=/proc/{}/ns/net", self.site.network.id()));
        program.args(["unshare", "--mount", "--ipc", "--pid", "--fork", "sh", "-ec", ENTER, "sh"]);
        program.arg(self.site.directory.path().join("image")).arg(&self.directory);
        program.args(ENVIRONMENT).args(command).env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        program.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        *self.container.lock() = Some(program.spawn().unwrap());
        while self.is_running() && self.first_process().is_none() {
            std::thread::sleep(super::POLL_INTERVAL);
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.container.lock().as_mut().is_some_and(|child| child.try_wait().unwrap().is_none())
    }

    /// `None` until it has entered the image.
    fn first_process(&self) -> Option<String> {
        let parent = self.container.lock().as_ref()?.id();
        let children = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).ok()?;
        let pid = children.trim().to_owned();
        (self.is_running() && Path::new(&format!("/proc/{pid}/root/.pontoon/tls")).exists())
            .then_some(pid)
    }

    pub(super) fn kill(&self) {
        if let Some(pid) = self.first_process() {
            Program::new("sh").args(["-c", &format!("kill -KILL {pid}")]).status().ok();
        }
        if let Some(mut child) = self.container.lock().take() {
            child.wait().ok();
        }
    }

    pub(super) fn clear(&self) {
        self.kill();
        fs::remove_dir_all(self.data()).unwrap();
        fs::create_dir(self.data()).unwrap();
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Container for Machine {
    fn exec(&self, command: Command) -> BoxFuture<'_, Result<Process, ExecError>> {
        Box::pin(async move {
            let pid = self.first_process().ok_or(ExecError::NotRunning)?;
            let mut program = tokio::process::Command::new("nsenter");
            program.args(["--target", &pid, "--mount", "--pid", "--net", "--root", "--wd"]);
            program.args(["/usr/bin/env", "-i"]).args(ENVIRONMENT);
            program.args(command.env.iter().map(|(name, value)| format!("{name}={value}")));
            program.args(command.argv).stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut child = program.stderr(Stdio::null()).spawn().map_err(ExecError::Failed)?;
            Ok(Process {
                stdin: Box::new(child.stdin.take().unwrap()),
                stdout: Box::new(child.stdout.take().unwrap()),
                guard: Box::new(child),
            })
        })
    }
}

fn write(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

/// As `postgres_wrapper` makes it, whose crate would make these tests much slower to build.
fn wrapper_text(is_member: bool) -> String {
    let scripts =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../core/database-engines/src/scripts");
    let names = ["shared.sh", "postgres/collation.sh", "postgres/tls.sh", "postgres/start.sh"];
    let functions =
        String::from_iter(names.map(|name| fs::read_to_string(scripts.join(name)).unwrap()));
    let pair = start_script(is_member);
    format!("#!/bin/bash\n{functions}{pair}pontoon_image=image\nstart_server \"$@\"\n")
}
