//! kubectl connected to running pods: `exec` over SPDY, `attach`, `port-forward` and `debug`.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::process::Command;

use super::clients::Background;
use super::{Kubectl, assert_contains};
use crate::world::{WAIT_TIMEOUT, run_with_input, wait_until};

/// How kubectl connects. Before version 1.31 it uses SPDY.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum StreamProtocol {
    WebSocket,
    Spdy,
}

/// A pod whose clients share its standard input.
const SHARED: &str = "
apiVersion: v1
kind: Pod
metadata: {name: shared}
spec:
  terminationGracePeriodSeconds: 0
  containers: [{name: main, image: 'box:1', command: [cat], stdin: true}]
";

fn command(kubectl: &Kubectl, line: &str, protocol: StreamProtocol) -> Command {
    let mut command = kubectl.command(line);
    let uses_websockets = (protocol == StreamProtocol::WebSocket).to_string();
    command.env("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", &uses_websockets);
    command.env("KUBECTL_PORT_FORWARD_WEBSOCKETS", &uses_websockets);
    command
}

/// The response to an HTTP request through `kubectl port-forward`.
pub(super) fn get_by_port_forward(
    kubectl: &Kubectl,
    target: &str,
    path: &str,
    protocol: StreamProtocol,
) -> String {
    let line = format!("port-forward --address=127.0.0.1 {target}");
    let mut forwarding = Background::start(command(kubectl, &line, protocol));
    // `Forwarding from 127.0.0.1:41234 -> 80`
    let first_line = forwarding.next_line();
    let address = first_line.split(' ').nth(2).expect("kubectl prints the address");
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let request = format!("GET {path} HTTP/1.0\r\nhost: {address}\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

pub(super) fn exec_works_over_spdy(kubectl: &Kubectl) {
    // Far more than a window of SPDY.
    let input: String = (0..100_000).map(|n| format!("{n}\n")).collect();
    let cat = command(kubectl, "exec -i box -c main -- cat", StreamProtocol::Spdy);
    let echoed = run_with_input(cat, &input).expect_ok();
    assert!(echoed.out == input, "{} bytes of {}", echoed.out.len(), input.len());
    let failing = command(kubectl, "exec box -c main -- sh -c 'exit 7'", StreamProtocol::Spdy);
    assert_eq!(run_with_input(failing, "").code, Some(7));
}

/// Runs a script in the pod `box`, over a WebSocket that the test writes itself.
fn open_exec(kubectl: &Kubectl, script: &str, has_terminal: bool) -> UnixStream {
    let headers = "Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                   Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
                   Sec-WebSocket-Protocol: v4.channel.k8s.io";
    upgrade_exec(kubectl, script, has_terminal, headers)
}

/// Requests a script in the pod `box` with the headers of a protocol, and waits for the upgrade.
fn upgrade_exec(kubectl: &Kubectl, script: &str, has_terminal: bool, headers: &str) -> UnixStream {
    let script = pontoon_http::percent::encode(script);
    let mut socket = UnixStream::connect(kubectl.world.run_dir("a").join("pontoon.sock")).unwrap();
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    socket.set_write_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let request = format!(
        "GET /api/v1/namespaces/default/pods/box/exec?container=main&command=sh&command=-c\
         &command={script}&stdin=true&stdout=true&tty={has_terminal} HTTP/1.1\r\nHost: a\r\n\
         Connection: Upgrade\r\n{headers}\r\n\r\n"
    );
    socket.write_all(request.as_bytes()).unwrap();

    let mut status = [0; 12];
    socket.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 101");
    socket
}

fn wait_for_file(kubectl: &Kubectl, path: &str) -> String {
    wait_until(&format!("{path} is written"), || {
        let read = kubectl.run_with_input(&format!("exec box -c main -- cat {path}"), "");
        Some(read.out).filter(|text| text.ends_with('\n'))
    })
}

pub(super) fn a_command_gets_its_input_after_the_client_has_left(kubectl: &Kubectl) {
    // It reads only once the client is gone, and first writes more than a pipe holds.
    let script = "until [ -e /go ]; do sleep 0.1; done; busybox seq 99999 && busybox wc -c >/count";
    let mut socket = open_exec(kubectl, script, false);
    // A binary message with a zero mask: the channel of stdin, and 10,000 bytes.
    let message = [&[0x82, 0xfe][..], &10_001_u16.to_be_bytes(), &[0; 5], &[b'x'; 10_000]].concat();
    socket.write_all(&message.repeat(15)).unwrap();
    drop(socket);

    kubectl.run("exec box -c main -- sh -c ': >/go'");
    assert_eq!(wait_for_file(kubectl, "/count"), "150000\n");
}

pub(super) fn a_command_that_has_begun_runs_to_its_end(kubectl: &Kubectl) {
    let script = |name: &str| {
        format!(
            "echo >/{name}.begun; until [ -e /resume ]; do sleep 0.1; done; busybox seq 99999 && \
             echo >/{name}.done"
        )
    };
    // Like a slow kubectl, this client leaves before it has opened its streams.
    let headers = "Upgrade: SPDY/3.1\r\nX-Stream-Protocol-Version: v4.channel.k8s.io";
    let slow_client = upgrade_exec(kubectl, &script("slow"), false, headers);
    for (name, protocol) in [("ws", StreamProtocol::WebSocket), ("spdy", StreamProtocol::Spdy)] {
        let line = format!("exec box -c main -- sh -c '{}'", script(name));
        let _client = Background::start(command(kubectl, &line, protocol));
        wait_for_file(kubectl, &format!("/{name}.begun"));
    }
    drop(slow_client);

    kubectl.run("exec box -c main -- sh -c ': >/resume'");
    wait_for_file(kubectl, "/ws.done");
    wait_for_file(kubectl, "/spdy.done");
    let begun = kubectl.run("exec box -c main -- sh -c 'echo /*.begun'");
    assert_eq!(begun.trim(), "/spdy.begun /ws.begun");
}

pub(super) fn a_terminal_is_hung_up_when_the_client_leaves(kubectl: &Kubectl) {
    let script = "trap 'echo hangup >/signal; exit' HUP; echo >/ready; while :; do sleep 0.1; done";
    let socket = open_exec(kubectl, script, true);
    wait_for_file(kubectl, "/ready");
    drop(socket);
    assert_eq!(wait_for_file(kubectl, "/signal"), "hangup\n");
}

/// Needs the server in the container `bound`, which has the volume `data` on port 80.
pub(super) fn port_forward_works_over_both_protocols(kubectl: &Kubectl) {
    for protocol in [StreamProtocol::WebSocket, StreamProtocol::Spdy] {
        let response = get_by_port_forward(kubectl, "box :80", "/first", protocol);
        assert!(response.ends_with("\r\n\r\nmade\n"), "{protocol:?}: {response}");
    }
}

pub(super) fn clients_attach_to_a_pod(kubectl: &Kubectl) {
    // `kubectl run` sets `stdinOnce`: the program sees the end of the input.
    let line = "run fed --image=box:1 --restart=Never --rm -i -- cat";
    let fed = kubectl.run_with_input(line, "to the pod\n").expect_ok();
    assert_contains(&fed.out, "to the pod\n");
    // Without it the input stays open for the next client, and all clients get the output.
    kubectl.apply(SHARED);
    kubectl.run("wait --for=condition=Ready pod/shared --timeout=60s");
    let mut reading = Background::start(command(kubectl, "attach -q shared", StreamProtocol::Spdy));
    let first_line = std::thread::spawn(move || reading.next_line());
    wait_until("a client gets the response to the input of another", || {
        kubectl.run_with_input("attach -q -i shared", "tick\n").expect_ok();
        first_line.is_finished().then_some(())
    });
    assert_eq!(first_line.join().unwrap(), "tick\n");
    kubectl.run("delete pod shared");
}

pub(super) fn debug_enters_a_pod_and_a_node(kubectl: &Kubectl) {
    let options = "--image=box:1 --profile=general --attach=false --quiet";
    // The first process of the target has `bye` in its arguments.
    let find_target = "sh -c 'busybox grep -q by[e] /proc/1/cmdline && echo joined'";
    kubectl.run(&format!("debug box {options} --container=tool --target=main -- {find_target}"));
    let exit_code = ".status.ephemeralContainerStatuses[0].state.terminated.exitCode";
    kubectl.wait_for_field("pod box", exit_code, "0");
    assert_eq!(kubectl.run("logs box -c tool"), "joined\n");
    kubectl.run(&format!("debug node/a {options} -- ls -d /host/etc"));
    let pods = kubectl.run("get pods -o name");
    let pod = pods.lines().find(|pod| pod.starts_with("pod/node-debugger-a-")).unwrap();
    kubectl.wait_for_field(pod, ".status.phase", "Succeeded");
    assert_eq!(kubectl.run(&format!("logs {pod}")), "/host/etc\n");
    kubectl.run(&format!("delete {pod}"));
}
