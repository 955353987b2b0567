//! `pontoon dial-stdio`: the server's end of a connection through ssh. Unlike port forwarding, it
//! needs only a shell. It has no privileges: the client authenticates inside the stream, with TLS.

use anyhow::Context;
use tokio::io::{AsyncWriteExt, copy};

use crate::client::route::{CONNECT_TIMEOUT, connect_tcp};
use crate::client::ssh::CONNECTED;

/// Connects standard input and output to `HOST:PORT`, until that side closes the connection.
///
/// # Errors
/// If the port doesn't accept the connection.
pub async fn run(address: &str) -> anyhow::Result<()> {
    let action = || format!("connect to {address}");
    let url = format!("https://{address}").parse().with_context(action)?;
    let stream = connect_tcp(&url, CONNECT_TIMEOUT).await.with_context(action)?;
    let (mut from_port, mut to_port) = tokio::io::split(stream);
    let mut output = tokio::io::stdout();
    output.write_all(CONNECTED.as_bytes()).await?;
    output.flush().await?;

    tokio::spawn(async move {
        copy(&mut tokio::io::stdin(), &mut to_port).await.ok();
        to_port.shutdown().await
    });
    // Clients often leave without a goodbye, and an error would appear in their terminal.
    copy(&mut from_port, &mut output).await.ok();
    output.flush().await.ok();
    Ok(())
}
