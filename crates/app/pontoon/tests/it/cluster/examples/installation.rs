//! A copy of an example's directory, and the commands that its README gives for each form.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{Application, Part};
use crate::cluster::helm::helm_binary;
use crate::cluster::kubectl::clients::{DEADLINE, with_deadline};
use crate::cluster::kubectl::split_words;
use crate::harness::require;
use crate::world::{CommandOutput, World, binary, run, text, wait_until};

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples");
/// Every password that a user chooses.
pub(super) const PASSWORD: &str = "5f1c09d7e3b2a846";

/// The command that runs an example.
#[derive(Clone, Copy, Debug)]
pub(super) enum Form {
    /// On the node a.
    DockerCompose,
    PontoonDeploy,
    DockerStack,
    Kubectl,
    Helm,
}

pub(super) struct Installation<'w> {
    world: &'w World,
    application: &'static Application,
    form: Form,
    dir: PathBuf,
}

impl Drop for Installation<'_> {
    /// Shows what the containers of a failed test were doing.
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let pods = self.world.pontoon("a", &["ps", "-o", "wide"]).out;
        eprintln!("{pods}");
        let pods = self.world.json_or_null("a", &["ps", "-A"]);
        for pod in pods["items"].as_array().into_iter().flatten() {
            let pod = &text(&pod["metadata"]["name"]);
            let log = self.world.pontoon("a", &["logs", "--tail", "15", pod]);
            eprintln!("--- the end of the log of {pod}\n{}{}", log.out, log.err);
        }
    }
}

impl<'w> Installation<'w> {
    /// Copies the example, and adds the passwords.
    pub(super) fn new(world: &'w World, application: &'static Application, form: Form) -> Self {
        let dir = world.machine_dir("a").join(format!("{form:?}")).join(application.name);
        fs::create_dir(dir.parent().unwrap()).unwrap();
        let mut copy = Command::new("cp");
        copy.arg("-r").arg(Path::new(EXAMPLES).join(application.name)).arg(&dir);
        run(copy).expect_ok();
        fs::write(dir.join("password.txt"), format!("{PASSWORD}\n")).unwrap();
        let variables = format!("DB_PASSWORD={PASSWORD}\nADMIN_PASSWORD={PASSWORD}\n");
        fs::write(dir.join(".env"), variables).unwrap();
        if let Form::DockerCompose = form {
            let plugins = world.machine_dir("a").join("docker/cli-plugins");
            fs::create_dir_all(&plugins).unwrap();
            symlink(require("docker-compose"), plugins.join("docker-compose")).unwrap();
        }
        Self { world, application, form, dir }
    }

    /// Installs or upgrades the application.
    pub(super) fn up(&self) {
        let name = self.application.name;
        let line = match self.form {
            Form::DockerCompose => "docker compose up --wait",
            Form::PontoonDeploy => "pontoon deploy",
            Form::DockerStack => &format!("docker stack deploy -c compose.yaml {name}"),
            Form::Kubectl => "kubectl apply -f kubernetes.yaml",
            Form::Helm => &format!("helm upgrade --install {name} ./chart --wait"),
        };
        self.run(line).expect_ok();
    }

    /// Removes the containers and networks of a Compose file, which frees their names and ports.
    pub(super) fn down(&self) {
        let name = self.application.name;
        let line = match self.form {
            Form::DockerCompose => "docker compose down",
            Form::PontoonDeploy => &format!("pontoon stack rm {name}"),
            Form::DockerStack => &format!("docker stack rm {name}"),
            Form::Kubectl | Form::Helm => panic!("{:?} has no Compose file", self.form),
        };
        self.run(line).expect_ok();
        wait_until("no pod is left", || {
            self.world.json_or_null("a", &["ps", "-A"])["items"]
                .as_array()?
                .is_empty()
                .then_some(())
        });
    }

    /// Replaces a text in all files.
    pub(super) fn edit(&self, old: &str, new: &str) {
        let mut dirs = vec![self.dir.clone()];
        while let Some(dir) = dirs.pop() {
            for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
                if path.is_dir() {
                    dirs.push(path);
                } else if let Ok(text) = fs::read_to_string(&path)
                    && text.contains(old)
                {
                    fs::write(&path, text.replace(old, new)).unwrap();
                }
            }
        }
    }

    /// The nodes that have the application's volumes.
    pub(super) fn nodes_with_data(&self) -> BTreeSet<String> {
        let nodes: BTreeSet<String> = match self.form {
            Form::DockerCompose => ["a".to_owned()].into(),
            Form::PontoonDeploy | Form::DockerStack => ["b".to_owned()].into(),
            Form::Kubectl | Form::Helm => {
                let claims = self.world.kubectl_get("a", &["persistentvolumeclaims"]);
                let annotation = "volume.kubernetes.io/selected-node";
                let claims = claims["items"].as_array().unwrap().iter();
                // The claims of Docker's volumes, which other forms have left, select no node.
                let nodes = claims.filter_map(|it| it["metadata"]["annotations"].get(annotation));
                nodes.map(text).collect()
            }
        };
        assert!(!nodes.is_empty());
        nodes
    }

    /// The output of a shell script in the container of a part. `None` if it fails.
    pub(super) fn exec(&self, part: &Part, script: &str) -> Option<String> {
        let exec = match self.form {
            Form::DockerCompose => format!("docker compose exec -T {}", part.service),
            Form::PontoonDeploy => {
                format!("pontoon exec {}_{} --", self.application.name, part.service)
            }
            Form::DockerStack => {
                let service = format!("{}_{}", self.application.name, part.service);
                let tasks = format!("docker service ps -q -f desired-state=running {service}");
                format!("docker exec {service}.1.{}", self.run(&tasks).out.lines().next()?)
            }
            Form::Kubectl | Form::Helm => format!("kubectl exec {} --", part.workload),
        };
        let result = self.run(&format!("{exec} sh -c '{script}'"));
        result.ok.then_some(result.out)
    }

    /// The application's URL on the node a, from its published port and its node port.
    pub(super) fn url(&self, published_port: u16, node_port: u16) -> String {
        let is_kubernetes = matches!(self.form, Form::Kubectl | Form::Helm);
        let port = if is_kubernetes { node_port } else { published_port };
        format!("http://{}:{port}", self.world.address("a"))
    }

    /// Runs a command line in the example's directory, as a client of the node a.
    pub(super) fn run(&self, line: &str) -> CommandOutput {
        let mut command = client(self.world, "a", line);
        command.current_dir(&self.dir);
        run(command)
    }
}

/// Runs `docker` as a client of a node.
pub(super) fn docker(world: &World, at: &str, line: &str) -> CommandOutput {
    run(client(world, at, &format!("docker {line}")))
}

/// A command line, with the variables that make any program a client of a node. Arguments with
/// spaces are in single quotes.
fn client(world: &World, at: &str, line: &str) -> Command {
    let words = split_words(line);
    let mut command = Command::new(match words[0] {
        "pontoon" => binary().to_owned(),
        "helm" => helm_binary(),
        other => require(other),
    });
    command.args(&words[1..]);
    let home = world.machine_dir("a");
    let socket = world.run_dir(at).join("docker.sock");
    command.env("DOCKER_HOST", format!("unix://{}", socket.display()));
    command.env("DOCKER_CONFIG", home.join("docker"));
    command.env("KUBECONFIG", world.data_dir(at).join("admin.kubeconfig"));
    command.env("PONTOON_RUN_DIR", world.run_dir(at));
    for directory in ["HELM_CACHE_HOME", "HELM_CONFIG_HOME", "HELM_DATA_HOME", "KUBECACHEDIR"] {
        command.env(directory, home.join("helm"));
    }
    with_deadline(&command, DEADLINE)
}

/// The head and the body of the response to a request by curl. `None` unless it reports success.
pub(super) fn request(url: &str, options: &[&str]) -> Option<(String, String)> {
    let mut curl = Command::new(require("curl"));
    curl.args(["--silent", "--fail", "--include", "--noproxy", "*"]);
    curl.args(["--connect-timeout", "2", "--max-time", "60"]).args(options).arg(url);
    let response = run(curl);
    let (head, body) = response.out.split_once("\r\n\r\n").filter(|_| response.ok)?;
    Some((head.to_owned(), body.to_owned()))
}
