//! A real S3 server, SeaweedFS, and the real restic as the judge of what it holds. Both run on the
//! host, at its address in the network of one test's machines.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::{Child, Command};

use serde_json::{Value, json};

use crate::harness::require;
use crate::world::{CommandOutput, World, run, wait_until};

pub(super) const BUCKET: &str = "backups";
pub(crate) const ACCESS_KEY_ID: &str = "tester";
pub(crate) const SECRET_ACCESS_KEY: &str = "the-key-of-the-tester";
pub(super) const PASSWORD: &str = "only the tester knows these words";

/// The server's parts. Each has a port for HTTP, and one for gRPC.
const PARTS: [&str; 4] = ["s3", "master", "volume", "filer"];

/// The server with its files. It is killed when this is dropped.
pub(crate) struct S3 {
    pub address: SocketAddr,
    /// Two for each of [`PARTS`]. The server names sockets in `/tmp` after them, so servers at
    /// different addresses cannot have the same ones.
    ports: Vec<u16>,
    dir: tempfile::TempDir,
    process: Option<Child>,
}

impl S3 {
    /// Starts a server with an empty bucket.
    pub(crate) fn beside(world: &World, machine: &str) -> Self {
        let [a, b, c, _] = world.address(machine).octets();
        let bind = |_| TcpListener::bind("0.0.0.0:0").unwrap();
        let free: Vec<TcpListener> = (0..2 * PARTS.len()).map(bind).collect();
        let ports: Vec<u16> = free.into_iter().map(|it| it.local_addr().unwrap().port()).collect();

        let dir = tempfile::tempdir().unwrap();
        let keys = json!({"accessKey": ACCESS_KEY_ID, "secretKey": SECRET_ACCESS_KEY});
        let user = json!({"name": "tester", "credentials": [keys], "actions": ["Admin"]});
        fs::write(dir.path().join("s3.json"), json!({"identities": [user]}).to_string()).unwrap();

        let address = (Ipv4Addr::new(a, b, c, 1), ports[0]).into();
        let mut server = Self { address, ports, dir, process: None };
        server.start();
        wait_until("the bucket is created", || server.put("", "").then_some(()));
        server
    }

    /// Starts the server on the files that it has.
    pub(super) fn start(&mut self) {
        let dir = self.dir.path().display();
        let mut command = Command::new(require("weed"));
        command.args(["server", "-s3", "-s3.port.iceberg=0", "-master.telemetry=false"]);
        command.args(["-master.peers=none", "-master.volumeSizeLimitMB=1024", "-volume.max=32"]);
        command.args(["-volume.minFreeSpace=0", &format!("-ip={}", self.address.ip())]);
        command.args([format!("-dir={dir}"), format!("-s3.config={dir}/s3.json")]);
        for (part, ports) in PARTS.iter().zip(self.ports.chunks(2)) {
            command.arg(format!("-{part}.port={}", ports[0]));
            command.arg(format!("-{part}.port.grpc={}", ports[1]));
        }

        let log = File::create(self.dir.path().join("weed.log")).unwrap();
        self.process = Some(command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap());
    }

    /// Power loss.
    pub(super) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    /// For 15 s after its start, the server stores nothing but the first object of its life.
    pub(super) fn wait_until_writable(&self) {
        for path in ["/first", "/second"] {
            wait_until("the server stores data", || self.put(path, "data").then_some(()));
        }
    }

    /// Whether writing to a path in the bucket succeeds.
    fn put(&self, path: &str, content: &str) -> bool {
        let mut curl = self.curl(path);
        curl.args(["-X", "PUT", "--header", "Content-Type: text/plain", "--data-binary", content]);
        run(curl).ok
    }

    /// A signed request for a path in the bucket.
    fn curl(&self, path: &str) -> Command {
        let mut curl = Command::new(require("curl"));
        curl.args(["--silent", "--fail", "--max-time", "2", "--noproxy", "*"]);
        curl.args(["--aws-sigv4", "aws:amz:us-east-1:s3"]);
        curl.args(["--user", &format!("{ACCESS_KEY_ID}:{SECRET_ACCESS_KEY}")]);
        curl.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
        curl.arg(format!("http://{}/{BUCKET}{path}", self.address));
        curl
    }

    /// The paths of the repositories below the target, of which the root's is empty.
    fn repositories(&self) -> Vec<String> {
        let query = "?delimiter=%2F&list-type=2&prefix=cluster%2Frepositories%2F";
        let listed = wait_until("the bucket is listed", || {
            Some(run(self.curl(query))).filter(|result| result.ok)
        });
        let paths = listed.out.split("<CommonPrefixes><Prefix>cluster").skip(1);
        let paths = paths.filter_map(|rest| rest.split("/<").next());
        std::iter::once("").chain(paths).map(str::to_owned).collect()
    }

    /// Runs restic on the repository whose name has this part.
    pub(super) fn restic(&self, name: &str, args: &[&str]) -> CommandOutput {
        let repositories = self.repositories();
        let found = repositories.iter().find(|path| path.contains(name));
        self.restic_at(found.unwrap_or_else(|| panic!("no {name} in {repositories:?}")), args)
    }

    /// What restic prints for each repository.
    pub(super) fn restic_in_each(&self, args: &[&str]) -> Vec<String> {
        self.repositories().iter().map(|path| self.restic_at(path, args).expect_ok().out).collect()
    }

    /// If restic takes no lock, the prune at the end of a round may remove a file that it has
    /// listed. Then it starts over.
    fn restic_at(&self, path: &str, args: &[&str]) -> CommandOutput {
        wait_until("restic finds each file that it has listed", || {
            let mut restic = Command::new(require("restic"));
            restic.env_clear().envs(variables()).env("AWS_DEFAULT_REGION", "us-east-1");
            restic.args(["--no-cache", "--repo", &(target_at(self.address) + path)]).args(args);
            Some(run(restic)).filter(|result| result.ok || !result.err.contains("does not exist"))
        })
    }

    /// All snapshots, as restic lists them.
    pub(super) fn snapshots(&self) -> Vec<Value> {
        let listed = self.restic_in_each(&["snapshots", "--json", "--no-lock"]);
        listed.iter().flat_map(|json| serde_json::from_str::<Vec<Value>>(json).unwrap()).collect()
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        self.kill();

        let is_own = |name: &str| {
            let has_port = |port: &u16| name.ends_with(&format!("-{port}.sock"));
            name.starts_with("seaweedfs-") && self.ports.iter().any(has_port)
        };
        for entry in fs::read_dir("/tmp").unwrap().flatten() {
            if is_own(&entry.file_name().to_string_lossy()) {
                fs::remove_file(entry.path()).ok();
            }
        }
    }
}

/// The target, if the server or its gate is reached at this address.
pub(crate) fn target_at(address: SocketAddr) -> String {
    format!("s3:http://{address}/{BUCKET}/cluster")
}

/// The variables that open the repository, for restic and for Pontoon.
pub(super) fn variables() -> [(&'static str, &'static str); 3] {
    [
        ("RESTIC_PASSWORD", PASSWORD),
        ("AWS_ACCESS_KEY_ID", ACCESS_KEY_ID),
        ("AWS_SECRET_ACCESS_KEY", SECRET_ACCESS_KEY),
    ]
}
