//! A private Git repository that the nodes can reach.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cluster::kubectl::clients::Background;
use crate::cluster::kubectl::split_words;
use crate::harness::require;
use crate::world::{World, run};

const TOKEN: &str = "s3cret-token";

pub(in crate::cluster) struct Repository {
    /// The server's directory, with its certificate `server.pem` and the file `token`.
    pub forge: PathBuf,
    pub url: String,
    _server: Background,
}

impl Repository {
    /// Creates a repository, and serves it in the network of the machine a.
    pub(in crate::cluster) fn new(world: &World, name: &str) -> Self {
        let [a, b, c, _] = world.address("a").octets();
        let address = Ipv4Addr::new(a, b, c, 1).to_string();
        let certified = rcgen::generate_simple_self_signed([address.clone()]).unwrap();
        let (certificate, key) = (certified.cert.pem(), certified.signing_key.serialize_pem());

        let forge = world.machine_dir("a").join("forges").join(name);
        fs::create_dir_all(&forge).unwrap();
        for (file, content) in [("server.pem", &*certificate), ("key.pem", &key), ("token", TOKEN)]
        {
            fs::write(forge.join(file), content).unwrap();
        }
        git(&forge, &format!("init --bare --initial-branch main {name}.git"));
        git(&forge, &format!("clone {name}.git work"));

        let script =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/cluster/deploy/git_server.py");
        let mut command = Command::new(require("python3"));
        command.arg(script).arg(&forge).args([&address, TOKEN]);
        let mut server = Background::start(command);
        let url = format!("https://{address}:{}/{name}.git", server.next_line().trim());
        Self { forge, url, _server: server }
    }

    /// The options with which `pontoon deploy` follows it.
    pub(in crate::cluster) fn options(&self) -> String {
        let forge = self.forge.display();
        format!("--git {} --git-ca {forge}/server.pem --git-token-file {forge}/token", self.url)
    }

    /// Runs Git in the clone.
    pub(in crate::cluster) fn git(&self, line: &str) {
        git(&self.forge.join("work"), line);
    }

    /// Pushes a commit with these files, and returns its ID.
    pub(in crate::cluster) fn push(&self, files: &[(&str, &str)]) -> String {
        let work = self.forge.join("work");
        for (path, content) in files {
            fs::write(work.join(path), content).unwrap();
        }
        git(&work, "add --all");
        git(&work, "-c user.name=test -c user.email=test@example.com commit --message change");
        git(&work, "push origin HEAD:main");
        git(&work, "rev-parse HEAD")
    }
}

fn git(directory: &Path, line: &str) -> String {
    let mut command = Command::new(require("git"));
    command.current_dir(directory).args(split_words(line)).env("GIT_CONFIG_GLOBAL", "/dev/null");
    run(command).expect_ok().out.trim().to_owned()
}
