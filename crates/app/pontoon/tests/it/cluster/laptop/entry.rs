//! `exec --new` and `port-forward`, and who may use them.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use pontoon_test_support::client_program;
use serde_json::{Value, json};

use super::{Laptop, OWNER, split_words};
use crate::world::{run, wait_until};

const PODS: &str = "/api/v1/namespaces/default/pods";
const TIMEOUT: Duration = Duration::from_secs(120);

/// A client that is killed when this is dropped.
struct RunningClient(Child);

impl RunningClient {
    /// Also returns the first line of its output.
    fn start(mut command: Command) -> (Self, String) {
        let mut client = Self(command.stdout(Stdio::piped()).spawn().unwrap());
        let (output, (sender, lines)) =
            (client.0.stdout.take().unwrap(), std::sync::mpsc::channel());
        std::thread::spawn(move || {
            BufReader::new(output).lines().try_for_each(|line| sender.send(line))
        });
        (client, lines.recv_timeout(TIMEOUT).unwrap().unwrap())
    }
}

impl Drop for RunningClient {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// A user with one role in the namespace `default`, who uses port 6443.
fn user(laptop: &Laptop, role: &str) -> impl Fn(&str) -> Command {
    let name = role.replace(':', "-");
    let file = laptop.path(&name).display().to_string();
    let add = ["user", "add", &name, "--role", role, "--namespace", "default", "--file", &file];
    laptop.world.pontoon("a", &add).expect_ok();

    move |line| {
        let (mut command, words) = (Command::new(client_program()), split_words(line));
        command.args(&words[..1]).args(["--kubeconfig", &file]).args(&words[1..]);
        command.env_clear().current_dir(laptop.path("project"));
        command
    }
}

fn one_off_tasks(laptop: &Laptop) -> Option<Vec<Value>> {
    let mut pods = laptop.world.api_get("a", PODS)?["items"].as_array()?.clone();
    pods.retain(|pod| pod["metadata"]["annotations"]["pontoon.io/one-off-until"].is_string());
    Some(pods)
}

pub(super) fn a_new_task_has_the_streams_and_the_exit_code_of_its_command(laptop: &Laptop) {
    let input = "0123456789\n".repeat(50_000);
    laptop.write("../input", &input);
    let mut command =
        laptop.command(OWNER, "exec --new -i web -- sh -c 'cat; echo end >&2; exit 7'");
    let output =
        command.stdin(std::fs::File::open(laptop.path("input")).unwrap()).output().unwrap();

    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(7) && errors.contains("end\n"), "{errors}");
    assert!(output.stdout == input.as_bytes());
    wait_until("the task is gone", || one_off_tasks(laptop).filter(Vec::is_empty));
}

pub(super) fn a_deployer_enters_only_the_tasks_of_stacks(laptop: &Laptop) {
    laptop.close_port(2222);
    let (deployer, viewer) = (user(laptop, "pontoon:deployer"), user(laptop, "view"));
    for line in ["exec web -- cat /www/index.html", "exec --new web -- cat /www/index.html"] {
        assert_eq!(run(deployer(line)).expect_ok().out, "hello");
        let refusal = run(viewer(line)).expect_error();
        assert!(refusal.contains("is forbidden: User \"view\""), "{refusal}");
    }

    let claim = json!({"labels": {"com.docker.stack.namespace": "shop"}}).to_string();
    for (name, annotations, why) in [
        ("plain", json!({}), "\"pods/exec\""),
        ("impostor", json!({"pontoon.io/container": claim}), "does not belong to a stack"),
    ] {
        let spec = json!({"nodeSelector": {"no": "node"}, "containers": [{"name": "a", "image": "box:1"}]});
        let pod = json!({"metadata": {"name": name, "annotations": annotations}, "spec": spec});
        laptop.world.api_create("a", PODS, &pod);
        let refusal = run(deployer(&format!("exec {name} -- true"))).expect_error();
        assert!(refusal.contains(why), "{refusal}");
    }

    let (_forwarder, line) = RunningClient::start(deployer("port-forward web 0:8080"));
    let (mut stream, mut page) =
        (TcpStream::connect(line.split(' ').next().unwrap()).unwrap(), String::new());
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    stream.read_to_string(&mut page).unwrap();
    assert!(page.ends_with("hello"), "{page}");

    let (client, line) =
        RunningClient::start(deployer("exec --new web -- sh -c 'echo up; sleep 600'"));
    assert_eq!(line, "up");
    drop(client);
    wait_until("the command of a killed client is stopped", || {
        let is_stopped = |pod: &Value| pod["status"]["reason"] == "ClientLeft";
        one_off_tasks(laptop)?.iter().all(is_stopped).then_some(())
    });
    laptop.close_port(6443);
}
