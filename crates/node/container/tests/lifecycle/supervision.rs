//! The processes of an exec, and what the container's first process sees of them.
//!
//! That process is `sleep`, which never reaps a child. So it would keep every orphan that it got.
//! `tree COMMAND` starts a child and an orphan, prints `started`, and runs the command.

use std::fs;
use std::time::Duration;

use pontoon_container::{ExecSession, ExecSpec, Sandbox, User};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

use super::fixture::{RuntimeFixture, argv};

struct Server {
    fixture: RuntimeFixture,
    sandbox: Sandbox,
    pid: u32,
}

impl Server {
    async fn start(dropped_capabilities: &[&str]) -> Self {
        let fixture = RuntimeFixture::new();
        let sandbox = fixture.sandbox("s").await;
        let mut spec = fixture.container("c", &["sleep"]);
        spec.security.cap_drop =
            dropped_capabilities.iter().map(|name| (*name).to_owned()).collect();
        let pid = fixture.start(&sandbox, spec).await.pid.unwrap();
        Self { fixture, sandbox, pid }
    }

    /// The other processes in its pid namespace, including zombies.
    fn others(&self) -> Vec<u32> {
        let namespace = |pid: u32| fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
        let own = namespace(self.pid).unwrap();
        let entries = fs::read_dir("/proc").unwrap().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        pids.filter(|pid| *pid != self.pid && namespace(*pid).as_ref() == Some(&own)).collect()
    }

    /// The processes that the shim has started in it, apart from the first.
    fn children_of_shim(&self) -> Vec<u32> {
        let shim = self.sandbox.pid().to_string();
        self.others().into_iter().filter(|pid| status(*pid, "PPid") == shim).collect()
    }

    async fn wait_for_others(&self, count: usize) {
        loop {
            let others = self.others();
            let parent = self.pid.to_string();
            assert!(others.iter().all(|pid| status(*pid, "PPid") != parent), "it got an orphan");
            if others.len() == count {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    async fn finish(self) {
        self.fixture.finish(vec![self.sandbox]).await;
    }
}

/// A field in a process's status file. Empty if the process is gone.
fn status(pid: u32, field: &str) -> String {
    let text = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.unwrap_or_default().trim().to_owned()
}

fn kill(pid: u32) {
    kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), Signal::KILL).unwrap();
}

fn command(arguments: &[&str]) -> ExecSpec {
    ExecSpec { argv: argv(arguments), ..ExecSpec::default() }
}

async fn first_line(session: &mut ExecSession) -> String {
    let mut line = String::new();
    BufReader::new(session.stdout.as_mut().unwrap()).read_line(&mut line).await.unwrap();
    line.trim().to_owned()
}

pub(crate) async fn a_cancelled_command_loses_its_whole_tree() {
    let server = Server::start(&[]).await;
    // The second command dies of its closed pipe, which must not save its children.
    for arguments in [&["tree", "sleep"][..], &["tree", "flood", "100000000"]] {
        let mut session = server.sandbox.exec("c", command(arguments)).await.unwrap();
        assert_eq!(first_line(&mut session).await, "started");
        assert_eq!(server.others().len(), 4);

        drop(session.exit);
        drop(session.stdout);
        server.wait_for_others(0).await;
    }
    server.finish().await;
}

pub(crate) async fn the_wrapper_kills_the_tree_without_the_shim() {
    let server = Server::start(&[]).await;
    let mut session = server.sandbox.exec_wrapped("c", command(&["tree", "sleep"])).await.unwrap();
    assert_eq!(first_line(&mut session).await, "started");

    // This is all that a shim without a supervisor does.
    let wrapper = server.others().into_iter().find(|pid| status(*pid, "Name") == ".pontoon-exec");
    kill(wrapper.unwrap());

    assert_eq!(session.exit.wait().await.unwrap().code, 137);
    server.wait_for_others(0).await;
    server.finish().await;
}

pub(crate) async fn another_users_processes_are_killed() {
    let server = Server::start(&["KILL"]).await;
    let spec = command(&["as_nobody", "tree", "sleep"]);
    let mut session = server.sandbox.exec("c", spec).await.unwrap();
    assert_eq!(first_line(&mut session).await, "started");

    drop(session);

    server.wait_for_others(0).await;
    server.finish().await;
}

pub(crate) async fn background_processes_outlive_their_command() {
    let server = Server::start(&[]).await;
    let mut session = server.sandbox.exec("c", command(&["tree", "exit", "3"])).await.unwrap();
    assert_eq!(first_line(&mut session).await, "started");
    assert_eq!(session.exit.wait().await.unwrap().code, 3);
    // The shim has seen the closed connection by the time that it responds to another.
    server.sandbox.list().await.unwrap();

    let supervisor = server.children_of_shim()[0];
    let background = Vec::from_iter(server.others().into_iter().filter(|pid| *pid != supervisor));
    assert_eq!(background.len(), 2);
    for pid in background {
        assert_eq!(status(pid, "PPid"), supervisor.to_string());
        assert!(status(pid, "State").starts_with(['S', 'R', 'D']));
        kill(pid);
    }
    server.wait_for_others(0).await;
    server.finish().await;
}

pub(crate) async fn a_terminal_is_hung_up() {
    let server = Server::start(&[]).await;
    let spec = ExecSpec { tty: true, ..command(&["tree", "sleep"]) };
    let mut session = server.sandbox.exec("c", spec).await.unwrap();
    assert_eq!(first_line(&mut session).await, "started");

    drop(session);

    // The process in another session is left, with its supervisor.
    server.wait_for_others(2).await;
    server.finish().await;
}

pub(crate) async fn the_supervisor_has_nothing_of_the_host() {
    let server = Server::start(&[]).await;
    let marker = server.fixture.file("marker", "");
    let nobody = User::Named { user: "65534".to_owned(), groups: Vec::new() };
    for user in [None, Some(nobody)] {
        let spec = ExecSpec { user, ..command(&["tree", "sleep"]) };
        let mut session = server.sandbox.exec("c", spec).await.unwrap();
        assert_eq!(first_line(&mut session).await, "started");
        let supervisor = server.children_of_shim()[0];
        let program = server.others().into_iter().find(|pid| *pid != supervisor).unwrap();
        // The supervisor drops its capabilities last, and then waits for its first signal.
        while !status(supervisor, "State").starts_with('S') {
            tokio::task::yield_now().await;
        }

        for field in ["Uid", "Gid", "Groups", "CapPrm", "CapEff", "CapBnd", "Seccomp", "NoNewPrivs"]
        {
            assert_eq!(status(supervisor, field), status(program, field), "{field}");
        }
        let directory = format!("/proc/{supervisor}");
        assert!(!fs::exists(format!("{directory}/root{}", marker.display())).unwrap());
        let links = fs::read_dir(format!("{directory}/fd")).unwrap().flatten();
        let links = links.map(|entry| fs::read_link(entry.path()).unwrap().display().to_string());
        let mut kinds =
            Vec::from_iter(links.map(|link| link.split(":[").next().unwrap().to_owned()));
        kinds.sort();
        // The signalfd, the command's standard error, and the socket for the exit status.
        assert_eq!(kinds, ["anon_inode", "pipe", "socket"]);

        drop(session);
        server.wait_for_others(0).await;
    }
    server.finish().await;
}

pub(crate) async fn the_wrapper_is_transparent() {
    let server = Server::start(&[]).await;
    let run = async |spec: ExecSpec| {
        let mut session = server.sandbox.exec_wrapped("c", spec).await.unwrap();
        if let Some(stdin) = &mut session.stdin {
            stdin.write_all(b"go\n\x04").await.unwrap();
        }
        let mut text = String::new();
        session.stdout.take().unwrap().read_to_string(&mut text).await.unwrap();
        (session.exit.wait().await.unwrap().code, text)
    };

    assert_eq!(run(command(&["exit", "7"])).await, (7, String::new()));
    assert_eq!(run(command(&["say", "two\nlines"])).await, (0, "two\nlines\n".to_owned()));
    assert_eq!(run(command(&["env", "PONTOON_EXEC_ARGUMENT_0"])).await.1, "\n");
    assert_eq!(run(ExecSpec { argv: vec!["/absent".into()], ..ExecSpec::default() }).await.0, 127);
    let written = run(command(&["write", "/dev/.pontoon-exec", "x"])).await.1;
    assert!(written.contains("Read-only") || written.contains("busy"), "{written}");

    let terminal = ExecSpec { tty: true, stdin: true, ..command(&["tty"]) };
    assert!(run(terminal).await.1.contains("name=/dev/pts/0"));
    let terminal = ExecSpec { tty: true, ..command(&["open", "/dev/tty"]) };
    assert_eq!(run(terminal).await.1, "opened\r\n");

    server.wait_for_others(0).await;
    server.finish().await;
}
