//! Logs, execs, stdin and terminals.
//!
//! The containers run the test program (`payload.rs`):
//!
//! - `say TEXT` prints the text with a newline, `print TEXT` without one.
//! - `print_error TEXT` prints it with a newline on stderr.
//! - `echo` prints `got LINE` for each line of its stdin, and `end`.
//! - `flood N` prints N lines of 100 bytes.
//! - `env NAME` prints an environment variable.
//! - `tty` prints the terminal's name, and after a line of input the terminal's size.
//! - `chmod_stdin` changes the mode of its stdin, and prints the error if that fails.

use pontoon_container::{AttachStdin, ExecInput, ExecSpec, LogConfig, Sandbox, WindowSize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::fixture::{RuntimeFixture, argv, exec, exec_output, exec_output_with, unchanged};

pub(crate) async fn output_is_logged() {
    let mut fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    fixture.run(&sandbox, fixture.container("c", &["say", "hello there"])).await;
    fixture.run(&sandbox, fixture.container("d", &["print_error", "oh no"])).await;
    let line = std::fs::read_to_string(fixture.log("c")).unwrap();
    let fields: Vec<_> = line.splitn(4, ' ').collect();
    assert!(fields[0].starts_with("20") && fields[0].ends_with('Z'), "{line}");
    assert_eq!(fields[1..], ["stdout", "F", "hello there\n"]);
    // An unterminated line is logged as a part of one (`P`).
    fixture.run(&sandbox, fixture.container("e", &["print", "abc"])).await;
    let line = std::fs::read_to_string(fixture.log("e")).unwrap();
    assert!(line.ends_with(" stdout P abc\n"), "{line}");
    let line = std::fs::read_to_string(fixture.log("d")).unwrap();
    assert!(line.ends_with(" stderr F oh no\n"), "{line}");
    fixture.finish(vec![sandbox]).await;
}

pub(crate) async fn log_rotates() {
    let mut fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    let mut spec = fixture.container("c", &["flood", "5000"]);
    spec.log = LogConfig { path: Some(fixture.log("c")), max_bytes: 100_000, max_files: 3 };
    let exit = fixture.run(&sandbox, spec).await;
    assert_eq!(exit.code, 0);
    let dir = fixture.log("c").parent().unwrap().to_owned();
    let mut sizes = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        sizes.push(entry.unwrap().metadata().unwrap().len());
    }
    assert_eq!(sizes.len(), 3);
    // The log may exceed its limit by one chunk of 32 KiB, with a timestamp per line.
    assert!(sizes.iter().all(|size| *size < 160_000), "{sizes:?}");
    fixture.finish(vec![sandbox]).await;
}

pub(crate) async fn exec_streams() {
    let fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    fixture.start(&sandbox, fixture.container("c", &["sleep"])).await;
    let spec = ExecSpec { argv: argv(&["echo"]), stdin: true, ..ExecSpec::default() };
    let mut session = sandbox.exec("c", spec).await.unwrap();
    let mut stdin = session.stdin.take().unwrap();
    stdin.write_all(b"one\ntwo\n").await.unwrap();
    drop(stdin);
    let mut text = String::new();
    session.stdout.take().unwrap().read_to_string(&mut text).await.unwrap();
    assert_eq!(text, "got one\ngot two\nend\n");
    assert_eq!(session.exit.wait().await.unwrap().code, 0);
    // Without a stdin the program reads end of file.
    assert_eq!(exec_output(&sandbox, "c", &["echo"]).await, "end\n");
    // Large output is complete.
    let (exit, text) = exec(&sandbox, "c", &["flood", "20000"]).await;
    assert_eq!((exit.code, text.len()), (0, 2_000_000));
    // stderr is received, too.
    assert_eq!(exec_output(&sandbox, "c", &["print_error", "x"]).await, "x\n");
    // A program that does not exist is an error.
    let absent = ExecSpec { argv: vec!["/absent".into()], ..ExecSpec::default() };
    let error = sandbox.exec("c", absent).await.unwrap_err().to_string();
    assert!(error.contains("/absent") && error.contains("No such file"), "{error}");
    // Variables of the specification are set.
    let environment = ExecSpec {
        argv: argv(&["env", "WHAT"]),
        env: vec![("WHAT".into(), "this".into())],
        ..ExecSpec::default()
    };
    assert_eq!(exec_output_with(&sandbox, "c", environment).await, "this\n");
    fixture.finish(vec![sandbox]).await;
}

pub(crate) async fn exec_terminal() {
    let fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    fixture.start(&sandbox, fixture.container("c", &["sleep"])).await;
    let spec = ExecSpec { argv: argv(&["tty"]), stdin: true, tty: true, ..ExecSpec::default() };
    let mut session = sandbox.exec("c", spec).await.unwrap();
    assert!(session.stderr.is_none());
    let resize = session.resize.take().unwrap();
    resize.resize(WindowSize { rows: 33, columns: 120 }).unwrap();
    let mut stdin = session.stdin.take().unwrap();
    stdin.write_all(b"go\n\x04").await.unwrap(); // a line, and end of file (Ctrl-D)
    let mut text = String::new();
    session.stdout.take().unwrap().read_to_string(&mut text).await.unwrap();
    assert!(text.contains("name=/dev/pts/0 term=xterm\r\n"), "{text}");
    assert!(text.contains("size=33x120\r\n"), "{text}");
    assert_eq!(session.exit.wait().await.unwrap().code, 0);
    fixture.finish(vec![sandbox]).await;
}

/// Attaches to a container's stdin.
async fn attach_stdin(sandbox: &Sandbox, container: &str) -> ExecInput {
    let streams = sandbox.attach(container, AttachStdin::Shared).await.unwrap();
    streams.stdin.unwrap()
}

pub(crate) async fn container_terminal() {
    let mut fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    let mut spec = fixture.container("c", &["tty"]);
    spec.tty = true;
    fixture.start(&sandbox, spec).await;
    sandbox.resize("c", WindowSize { rows: 5, columns: 6 }).await.unwrap();
    attach_stdin(&sandbox, "c").await.write_all(b"go\n\x04").await.unwrap();
    assert_eq!(fixture.wait_exit("c").await.code, 0);
    let output = fixture.logged_output("c");
    assert!(
        output.contains("name=/dev/pts/0 term=xterm") && output.contains("size=5x6"),
        "{output}"
    );
    fixture.finish(vec![sandbox]).await;
}

pub(crate) async fn attached_stdin() {
    let mut fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    let mut spec = fixture.container("c", &["echo"]);
    spec.stdin = true;
    fixture.start(&sandbox, spec).await;
    attach_stdin(&sandbox, "c").await.write_all(b"first\n").await.unwrap();
    attach_stdin(&sandbox, "c").await.write_all(b"second\n").await.unwrap();
    let mut output = String::new();
    while !output.contains("second") {
        tokio::task::yield_now().await;
        output = fixture.logged_output("c");
    }
    assert_eq!(output, "got first\ngot second\n");
    sandbox.kill("c", libc::SIGKILL).await.unwrap();
    fixture.wait_exit("c").await;
    // A container without a stdin.
    fixture.start(&sandbox, fixture.container("d", &["sleep"])).await;
    assert!(sandbox.attach("d", AttachStdin::Shared).await.unwrap().stdin.is_none());
    // A container that is not running.
    let error = sandbox.attach("c", AttachStdin::No).await.unwrap_err().to_string();
    assert_eq!(error, "container c is stopped, so it cannot be attached to");
    fixture.finish(vec![sandbox]).await;
}

pub(crate) async fn attached_output() {
    let mut fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    let mut spec = fixture.container("c", &["echo"]);
    spec.stdin = true;
    fixture.start(&sandbox, spec).await;
    let mut clients = Vec::new();
    for _ in 0..2 {
        clients.push(sandbox.attach("c", AttachStdin::No).await.unwrap());
    }
    let mut stdin = sandbox.attach("c", AttachStdin::Once).await.unwrap().stdin.unwrap();
    let later = sandbox.attach("c", AttachStdin::Shared).await.unwrap();
    assert!(later.stdin.is_none(), "it belongs to another client");
    stdin.write_all(b"one\n").await.unwrap();
    for client in &mut clients {
        let mut line = [0; 8];
        client.stdout.as_mut().unwrap().read_exact(&mut line).await.unwrap();
        assert_eq!(&line, b"got one\n");
    }
    // A client that leaves does not disturb the others.
    clients.pop();
    stdin.write_all(b"two\n").await.unwrap();
    drop(stdin);
    let mut text = String::new();
    clients[0].stdout.as_mut().unwrap().read_to_string(&mut text).await.unwrap();
    assert_eq!(text, "got two\nend\n");
    assert_eq!(clients[0].stderr.as_mut().unwrap().read(&mut [0; 1]).await.unwrap(), 0);
    assert_eq!(fixture.wait_exit("c").await.code, 0);
    assert_eq!(fixture.logged_output("c"), "got one\ngot two\nend\n");
    fixture.finish(vec![sandbox]).await;
}

/// Without a stdin a container has the host's `/dev/null`, whose mode it must not be able to
/// change.
pub(crate) async fn host_dev_null_cannot_be_changed() {
    let mut fixture = RuntimeFixture::new();
    let output = fixture.output(unchanged, &["chmod_stdin"]).await;
    assert!(output.contains("Read-only"), "{output}");
    let sandbox = fixture.sandbox("s").await;
    fixture.start(&sandbox, fixture.container("c", &["sleep"])).await;
    assert_eq!(exec_output(&sandbox, "c", &["chmod_stdin"]).await, output);
    fixture.finish(vec![sandbox]).await;
}
