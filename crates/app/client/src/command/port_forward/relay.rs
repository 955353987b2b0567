//! Copies one connection to and from a pod. Each direction ends by itself.

use std::time::Duration;

use anyhow::bail;
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::Message;

use crate::command::entry::{BLOCK_BYTES, CLOSE, Socket, with_pings};

/// Unlike in Kubernetes' protocol, an empty message ends the pod's direction.
pub(super) const PROTOCOLS: &str = "v1.portforward.pontoon.io";
const DATA: u8 = 0;
const ERRORS: u8 = 1;
/// Each of the two channels begins with the number of its port.
const GREETINGS: usize = 2;
/// A node sends a refusal right after its response.
const PROBE_TIME: Duration = Duration::from_millis(200);

/// Fails if the pod refuses the connection.
pub(super) async fn probe(socket: Socket) -> anyhow::Result<()> {
    let received = receive(socket.split().1, tokio::io::sink());
    tokio::time::timeout(PROBE_TIME, received).await.unwrap_or(Ok(()))
}

/// Fails if the pod's side breaks. The local program may leave at any time.
pub(super) async fn run(local: &mut TcpStream, socket: Socket) -> anyhow::Result<()> {
    local.set_nodelay(true)?;
    let ((reader, writer), (sink, stream)) = (local.split(), socket.split());
    tokio::select! {
        result = receive(stream, writer) => result,
        () = send(reader, sink) => Ok(()),
    }
}

/// Returns only if the local connection breaks.
async fn send(mut local: impl AsyncRead + Unpin, mut sink: SplitSink<Socket, Message>) {
    let mut buffer = vec![0; BLOCK_BYTES];
    loop {
        let Ok(length) = with_pings(&mut sink, local.read(&mut buffer)).await else { return };
        let message = match length {
            0 => vec![CLOSE, DATA],
            _ => [&[DATA], &buffer[..length]].concat(),
        };
        if sink.send(Message::binary(message)).await.is_err() || length == 0 {
            return with_pings(&mut sink, std::future::pending()).await;
        }
    }
}

async fn receive(
    mut stream: SplitStream<Socket>,
    mut local: impl AsyncWrite + Unpin,
) -> anyhow::Result<()> {
    let mut greetings = 0;
    while let Some(Ok(message)) = stream.next().await {
        let bytes = match message {
            Message::Binary(bytes) => bytes,
            Message::Close(_) => return Ok(()),
            _ => continue,
        };
        match &*bytes {
            _ if greetings < GREETINGS => greetings += 1,
            // The program may have closed the connection, and left data to send.
            [DATA] => drop(local.shutdown().await),
            [DATA, data @ ..] if local.write_all(data).await.is_err() => return Ok(()),
            [ERRORS, why @ ..] => bail!("{}", String::from_utf8_lossy(why)),
            _ => {}
        }
    }
    bail!("the connection to the cluster was lost")
}
