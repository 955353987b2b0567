//! Copies the bytes of an `exec` between its client and the node.

use std::io;
use std::time::Duration;

use pontoon_http::ByteStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt, split};
use tokio::sync::Notify;

/// How long the server has to take the remaining input of a client that is gone.
const DELIVERY_TIMEOUT: Duration = Duration::from_mins(5);
const BUFFER_BYTES: usize = 8 << 10;

/// Copies in both directions until both have ended. Unlike `copy_bidirectional`, this delivers all
/// that the client has sent, even if its connection then fails.
pub(super) async fn relay(client: impl ByteStream, server: impl ByteStream) -> io::Result<()> {
    let (mut from_client, mut to_client) = split(client);
    let (mut from_server, mut to_server) = split(server);
    let failed = Notify::new();

    let upload = async {
        let mut buffer = vec![0; BUFFER_BYTES];
        let copied = async {
            while let length @ 1.. = from_client.read(&mut buffer).await? {
                to_server.write_all(&buffer[..length]).await?;
                to_server.flush().await?;
            }
            io::Result::Ok(())
        };
        if copied.await.is_err() {
            failed.notify_one();
        }
        drop(to_server.shutdown().await);
        io::Result::Ok(())
    };
    let download = async {
        let mut buffer = vec![0; BUFFER_BYTES];
        while let length @ 1.. = from_server.read(&mut buffer).await? {
            let written = to_client.write_all(&buffer[..length]).await;
            if written.is_err() || to_client.flush().await.is_err() {
                failed.notify_one();
                // Closing a socket with unread output would reset it, and discard the unsent input.
                return tokio::io::copy(&mut from_server, &mut tokio::io::sink()).await.map(drop);
            }
        }
        to_client.shutdown().await
    };
    let deadline = async {
        failed.notified().await;
        tokio::time::sleep(DELIVERY_TIMEOUT).await;
    };

    tokio::select! {
        copied = futures::future::try_join(upload, download) => copied.map(drop),
        () = deadline => Err(io::ErrorKind::TimedOut.into()),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{DuplexStream, duplex};
    use tokio::task::JoinHandle;

    use super::*;

    const INPUT: [u8; 10_000] = [7; 10_000];

    /// A server that has written output to a client which has sent its input and left.
    async fn abandoned_server() -> (DuplexStream, JoinHandle<io::Result<()>>) {
        let (mut client, near) = duplex(INPUT.len());
        let (far, mut server) = duplex(16);
        client.write_all(&INPUT).await.unwrap();
        drop(client);

        let relaying = tokio::spawn(relay(near, far));
        server.write_all(&[0; 1000]).await.unwrap();
        (server, relaying)
    }

    #[tokio::test(start_paused = true)]
    async fn the_input_of_a_client_that_has_left_arrives_whole() {
        let (mut server, relaying) = abandoned_server().await;
        let mut received = Vec::new();
        server.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, INPUT);

        drop(server);
        relaying.await.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_never_takes_the_input_is_disconnected() {
        let (_server, relaying) = abandoned_server().await;
        assert_eq!(relaying.await.unwrap().unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
