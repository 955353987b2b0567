//! Tests of commands with in-memory pipes.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::{SinkExt, StreamExt};
use serde_json::json;
use tokio::io::DuplexStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

use super::*;
use crate::spdy::test_client::TestClient;
use crate::terminal_size::TerminalSize;

const ALL: RequestedStreams =
    RequestedStreams { stdin: true, stdout: true, stderr: true, tty: false };

fn version(subprotocols: &Subprotocols<CommandProtocol>, name: &str) -> CommandHandshake {
    let found = subprotocols.iter().find(|(known, _)| *known == name);
    CommandHandshake(found.unwrap().1)
}

/// The handshake with a client that offers only this subprotocol in this header.
fn accept(upgrade: &str, header: &'static str, subprotocol: &str) -> CommandHandshake {
    let mut headers = HeaderMap::new();
    for (name, value) in [
        ("connection", "Upgrade"),
        ("upgrade", upgrade),
        ("sec-websocket-version", "13"),
        ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
        (header, subprotocol),
    ] {
        headers.insert(name, value.parse().unwrap());
    }
    let (handshake, response) = CommandHandshake::accept(&headers).unwrap();
    assert_eq!(response.headers()[header], subprotocol);
    handshake
}

/// Opens a command over a WebSocket with this subprotocol. Returns also its client.
async fn over_websocket(
    name: &str,
    requested: RequestedStreams,
) -> (CommandClient, WebSocketStream<DuplexStream>) {
    let (ours, theirs) = tokio::io::duplex(64 * 1024);
    let client = WebSocketStream::from_raw_socket(ours, Role::Client, None).await;
    let handshake = accept("websocket", "sec-websocket-protocol", name);
    (handshake.open(Box::new(theirs), requested).await.unwrap(), client)
}

async fn next(client: &mut WebSocketStream<DuplexStream>) -> Message {
    client.next().await.unwrap().unwrap()
}

#[tokio::test]
async fn a_websocket_has_a_channel_for_each_stream() {
    let (command, mut client) = over_websocket("v5.channel.k8s.io", ALL).await;
    let CommandClient { stdin, stdout, stderr, sizes, result } = command;
    assert!(sizes.is_none(), "without a terminal");
    assert_eq!(next(&mut client).await, Message::binary(vec![STDOUT]));
    client.send(Message::binary(&b"\0input"[..])).await.unwrap();
    client.send(Message::binary(vec![255, STDIN])).await.unwrap();
    let mut stdin = stdin.unwrap();
    assert_eq!(stdin.next().await.as_deref(), Some(&b"input"[..]));
    assert_eq!(stdin.next().await, None, "version 5 can close a channel");
    stdout.unwrap().send(b"out").await.unwrap();
    stderr.unwrap().send(b"err").await.unwrap();
    let finished = tokio::spawn(async move { result.finish(&json!({"status": "Success"})).await });
    for expected in ["\x01out", "\x02err", "\x03{\"status\":\"Success\"}"] {
        assert_eq!(next(&mut client).await, Message::binary(expected));
    }
    assert!(next(&mut client).await.is_close());
    assert!(client.next().await.is_none());
    finished.await.unwrap();
}

/// The result of a command that has failed, and what clients get: the status, or only its message.
fn failure(sends_status: bool) -> (Value, String) {
    let status = json!({"status": "Failure", "message": "exit status 3"});
    let sent = if sends_status { status.to_string() } else { "exit status 3".to_owned() };
    (status, sent)
}

#[tokio::test]
async fn commands_run_by_every_subprotocol_of_websockets() {
    for (name, is_base64, sends_status) in [
        ("v5.channel.k8s.io", false, true),
        ("v4.channel.k8s.io", false, true),
        ("v4.base64.channel.k8s.io", true, true),
        ("channel.k8s.io", false, false),
        ("base64.channel.k8s.io", true, false),
    ] {
        let message = |channel: u8, data: &str| match is_base64 {
            true => Message::text(format!("{channel}{}", STANDARD.encode(data))),
            false => Message::binary([&[channel], data.as_bytes()].concat()),
        };
        let no_stderr = RequestedStreams { stderr: false, ..ALL };
        let (command, mut client) = over_websocket(name, no_stderr).await;
        let CommandClient { stdin, stdout, result, .. } = command;
        assert_eq!(next(&mut client).await, message(STDOUT, ""), "{name}");
        client.send(message(STDIN, "in")).await.unwrap();
        assert_eq!(stdin.unwrap().next().await.as_deref(), Some(&b"in"[..]), "{name}");
        stdout.unwrap().send(b"out").await.unwrap();
        let (status, sent) = failure(sends_status);
        let finished = tokio::spawn(async move { result.finish(&status).await });
        assert_eq!(next(&mut client).await, message(STDOUT, "out"), "{name}");
        assert_eq!(next(&mut client).await, message(ERROR, &sent), "{name}");
        assert!(next(&mut client).await.is_close(), "{name}");
        assert!(client.next().await.is_none(), "{name}");
        finished.await.unwrap();
    }
}

#[tokio::test]
async fn a_whole_file_can_come_in_one_message() {
    let (command, mut client) = over_websocket("v4.channel.k8s.io", ALL).await;
    let mut stdin = command.stdin.unwrap();
    let message = vec![STDIN; 3 << 20];
    let file = message[1..].to_vec();
    let (sent, received) = tokio::join!(client.send(Message::binary(message)), stdin.next());
    sent.unwrap();
    assert!(received.unwrap() == file);
}

#[tokio::test]
async fn sizes_of_the_terminal_are_received() {
    let terminal = RequestedStreams { tty: true, ..ALL };
    let (command, mut client) = over_websocket("v4.base64.channel.k8s.io", terminal).await;
    assert!(command.stderr.is_none(), "it is part of stdout");
    assert_eq!(next(&mut client).await, Message::text("1"));
    // `4{"Width":80,"Height":24}`
    client.send(Message::text("4eyJXaWR0aCI6ODAsIkhlaWdodCI6MjR9")).await.unwrap();
    let size = command.sizes.unwrap().next().await;
    assert_eq!(size, Some(TerminalSize { width: 80, height: 24 }));
}

#[tokio::test]
async fn a_command_learns_that_its_client_is_gone() {
    let (command, client) = over_websocket("channel.k8s.io", ALL).await;
    drop(client);
    command.result.disconnected().await;
    assert_eq!(command.stdin.unwrap().next().await, None);
}

#[tokio::test]
async fn spdy_has_a_stream_for_each_stream() {
    let (ours, theirs) = tokio::io::duplex(64 * 1024);
    let mut client = TestClient::new(ours);
    let terminal = RequestedStreams { tty: true, ..ALL };
    let opened = version(SPDY, "v4.channel.k8s.io").open(Box::new(theirs), terminal);
    let open = async {
        for (stream, name) in [(1, "error"), (3, "stdin"), (5, "stdout"), (7, "resize")] {
            client.open(stream, &[("streamtype", name)]).await;
        }
        client.send_data(3, b"input", true).await;
        client.send_data(7, b"{\"Width\":80,\"Height\":24}\n", false).await;
    };
    let (command, ()) = tokio::join!(opened, open);
    let CommandClient { stdin, stdout, stderr, sizes, result } = command.unwrap();
    assert!(stderr.is_none());
    let mut stdin = stdin.unwrap();
    assert_eq!(stdin.next().await.as_deref(), Some(&b"input"[..]));
    assert_eq!(stdin.next().await, None);
    let size = sizes.unwrap().next().await;
    assert_eq!(size, Some(TerminalSize { width: 80, height: 24 }));
    let stdout = stdout.unwrap();
    stdout.send(b"out").await.unwrap();
    stdout.close().await;
    let finished = tokio::spawn(async move { result.finish(&json!({"status": "Failure"})).await });
    assert_eq!(client.read_to_end([5, 1]).await, ["out", "{\"status\":\"Failure\"}"]);
    drop(client);
    finished.await.unwrap();
}

#[tokio::test]
async fn commands_run_by_every_subprotocol_of_spdy() {
    for (name, sends_status, has_sizes) in [
        ("v4.channel.k8s.io", true, true),
        ("v3.channel.k8s.io", false, true),
        ("v2.channel.k8s.io", false, false),
        ("channel.k8s.io", false, false),
    ] {
        let (ours, theirs) = tokio::io::duplex(64 * 1024);
        let mut client = TestClient::new(ours);
        let handshake = accept("SPDY/3.1", "x-stream-protocol-version", name);
        let opened = handshake.open(Box::new(theirs), RequestedStreams { tty: true, ..ALL });
        let open = async {
            for (stream, kind) in [(1, "error"), (3, "stdin"), (5, "stdout")] {
                client.open(stream, &[("streamtype", kind)]).await;
            }
            if has_sizes {
                client.open(7, &[("streamtype", "resize")]).await;
            }
            client.send_data(3, b"in", true).await;
        };
        let (command, ()) = tokio::join!(opened, open);
        let CommandClient { stdin, stdout, sizes, result, .. } = command.unwrap();
        assert_eq!(sizes.is_some(), has_sizes, "{name}");
        assert_eq!(stdin.unwrap().next().await.as_deref(), Some(&b"in"[..]), "{name}");
        let stdout = stdout.unwrap();
        stdout.send(b"out").await.unwrap();
        stdout.close().await;
        let (status, sent) = failure(sends_status);
        let finished = tokio::spawn(async move { result.finish(&status).await });
        assert_eq!(client.read_to_end([5, 1]).await, ["out", &sent], "{name}");
        drop(client);
        finished.await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_has_to_open_its_streams() {
    let (ours, theirs) = tokio::io::duplex(1024);
    let opened = version(SPDY, "v4.channel.k8s.io").open(Box::new(theirs), ALL).await;
    assert_eq!(opened.err().unwrap().to_string(), "the client did not open its streams");
    drop(ours);
}

#[test]
fn the_first_versions_send_only_errors() {
    let failed = json!({"status": "Failure", "message": "exit status 3"});
    let text = |name: &str, status: &Value| {
        [WEBSOCKET, SPDY].map(|all| encode_status(version(all, name).0.sends_status, status))
    };
    let sent = |text: &str| [Some(text.to_owned()), Some(text.to_owned())];
    assert_eq!(text("channel.k8s.io", &failed), sent("exit status 3"));
    assert_eq!(text("", &json!({"status": "Success"})), [None, None]);
    assert_eq!(text("v4.channel.k8s.io", &failed), sent(&failed.to_string()));
}

#[tokio::test]
async fn all_input_is_delivered_after_the_client_has_left() {
    for count in [1, 50] {
        let (ours, theirs) = tokio::io::duplex(64 * 1024);
        let mut client = WebSocketStream::from_raw_socket(ours, Role::Client, None).await;
        for number in 0..count {
            client.send(Message::binary(vec![STDIN, number])).await.unwrap();
        }
        drop(client);

        let opened = version(WEBSOCKET, "v4.channel.k8s.io").open(Box::new(theirs), ALL).await;
        let CommandClient { stdin, result, .. } = opened.unwrap();
        result.disconnected().await;
        let mut stdin = stdin.unwrap();
        for number in 0..count {
            assert_eq!(stdin.next().await.as_deref(), Some(&[number][..]));
        }
        assert_eq!(stdin.next().await, None);
    }
}
