//! Tests of forwarded ports with in-memory pipes.

use futures::{SinkExt, StreamExt};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

use super::*;
use crate::spdy::test_client::TestClient;

/// A pod whose ports return what they receive, after their number. Port 1 refuses connections.
struct EchoPod;

impl ConnectPort for EchoPod {
    fn connect(&self, port: u16) -> BoxFuture<'_, io::Result<Box<dyn ByteStream>>> {
        Box::pin(async move {
            if port == 1 {
                return Err(io::Error::other("connection refused"));
            }
            let (ours, theirs) = tokio::io::duplex(1024);
            tokio::spawn(async move {
                let (mut reader, mut writer) = tokio::io::split(theirs);
                writer.write_all(format!("{port}:").as_bytes()).await.unwrap();
                drop(tokio::io::copy(&mut reader, &mut writer).await);
                drop(writer.shutdown().await);
            });
            Ok(Box::new(ours) as Box<dyn ByteStream>)
        })
    }
}

/// Serves a client with this transport. Returns its end of the connection.
fn serve(transport: ForwardTransport, ports: &[u16]) -> tokio::io::DuplexStream {
    let (ours, theirs) = tokio::io::duplex(64 * 1024);
    let handshake = ForwardHandshake { transport, ports: ports.to_vec() };
    tokio::spawn(handshake.serve(Box::new(theirs), Arc::new(EchoPod)));
    ours
}

#[tokio::test]
async fn streams_of_spdy_are_paired_by_their_request() {
    let mut client = TestClient::new(serve(ForwardTransport::Spdy, &[]));
    // Two connections at the same time, and one of an old client, which names no request.
    for (stream, kind, port, request) in [
        (1, "error", "80", "0"),
        (3, "error", "81", "1"),
        (5, "data", "81", "1"),
        (7, "data", "80", "0"),
        (9, "error", "1", ""),
        (11, "data", "1", ""),
    ] {
        let headers = [("streamtype", kind), ("port", port), ("requestid", request)];
        client.start(stream, &headers).await;
    }
    client.send_data(7, b"a", true).await;
    client.send_data(5, b"b", true).await;
    let refused = "error forwarding port 1: connection refused";
    let received = client.read_to_end([7, 1, 5, 3, 11, 9]).await;
    assert_eq!(received, ["80:a", "", "81:b", "", "", refused]);
}

#[tokio::test]
async fn each_port_has_two_channels_in_a_websocket() {
    let transport = ForwardTransport::Channels(ChannelEncoding::Binary);
    let stream = serve(transport, &[0x1234, 80]);
    let mut client = WebSocketStream::from_raw_socket(stream, Role::Client, None).await;
    // Data for the second port.
    client.send(Message::binary(&b"\x02hi"[..])).await.unwrap();
    let mut received: [Vec<u8>; 4] = Default::default();
    while received[2].len() < 7 || received[0].len() < 7 {
        let message = client.next().await.unwrap().unwrap().into_data();
        received[usize::from(message[0])].extend_from_slice(&message[1..]);
    }
    assert_eq!(received, [&b"\x34\x124660:"[..], b"\x34\x12", b"\x50\x0080:hi", b"\x50\x00"]);
}

#[tokio::test]
async fn spdy_goes_through_a_websocket() {
    let stream = serve(ForwardTransport::SpdyInWebSocket, &[]);
    let socket = WebSocketStream::from_raw_socket(stream, Role::Client, None).await;
    // The client's frames come in arbitrary pieces.
    let (ours, theirs) = tokio::io::duplex(7);
    tokio::spawn(async move {
        let (mut sink, mut messages) = socket.split();
        let (mut reader, mut writer) = tokio::io::split(theirs);
        let send = async {
            let mut buffer = [0; 7];
            while let Ok(length @ 1..) = reader.read(&mut buffer).await {
                sink.send(Message::binary(buffer[..length].to_vec())).await.unwrap();
            }
        };
        let receive = async {
            while let Some(Ok(message)) = messages.next().await {
                writer.write_all(&message.into_data()).await.unwrap();
            }
        };
        tokio::join!(send, receive);
    });
    let mut client = TestClient::new(ours);
    client.open(1, &[("streamtype", "error"), ("port", "80"), ("requestid", "0")]).await;
    client.open(3, &[("streamtype", "data"), ("port", "80"), ("requestid", "0")]).await;
    client.send_data(3, b"hello", true).await;
    assert_eq!(client.read_to_end([3, 1]).await, ["80:hello", ""]);
}

#[tokio::test]
async fn a_client_can_send_after_the_end_of_the_pods_data() {
    let ((client, server), (port, mut pod)) = (tokio::io::duplex(1024), tokio::io::duplex(1024));
    let mut client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
    let mut channels =
        WebSocketChannels::open(Box::new(server), ChannelEncoding::Binary, [0], 64).await;
    let (reader, writer) = (channels.take_reader(0).unwrap(), channels.writer(0));

    let exchange = async {
        pod.shutdown().await.unwrap();
        assert_eq!(client.next().await.unwrap().unwrap(), Message::binary(vec![0]));
        for message in [&b"\0late"[..], b"\xff\0"] {
            client.send(Message::binary(message)).await.unwrap();
        }
        let mut received = String::new();
        pod.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "late");
    };
    tokio::join!(copy(Box::new(port), reader, &writer, PodEnd::IsAnnounced), exchange);
}
