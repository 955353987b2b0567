//! A tree on another node as the source of a copy.

use std::io::{self, BufReader, Read};
use std::time::Duration;

use http::{Request, header};
use hyper::body::Incoming;
use pontoon_cluster::rpc::{RpcError, read_json};
use pontoon_data_wire::requests::PREFIX;
use pontoon_distribution::Peers;
use pontoon_http::{client, full};
use pontoon_tree::{BlockDigest, FileRange, ItemReader, TreeItems, TreeSource, decode, encode};
use tokio::runtime::Handle;

use crate::stream::BodyReader;

/// How long the other node may take before it answers. It may have to hash 256 MiB first.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The size limit of a response that is read as a whole.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// A tree on another node. Used on blocking threads only.
pub(crate) struct RemoteSource {
    pub peers: Peers,
    /// The other node, and its ticket for the tree.
    pub node: String,
    pub ticket: String,
    pub runtime: Handle,
}

impl RemoteSource {
    /// Sends a request on a connection of its own: answers are large, and some are read slowly.
    async fn send(&self, request: &str, body: Vec<u8>) -> io::Result<Incoming> {
        let stream = self.peers.connect(&self.node).await?;
        let request = Request::post(format!("{PREFIX}tree/{request}?ticket={}", self.ticket))
            .header(header::HOST, &self.node)
            .body(full(body))
            .map_err(io::Error::other)?;

        let sent = tokio::time::timeout(RESPONSE_TIMEOUT, client::send(stream, request));
        let (response, connection) = sent.await?.map_err(io::Error::other)?;
        connection.detach();

        if response.status().is_success() {
            return Ok(response.into_body());
        }
        let status = response.status();
        let error = read_json::<RpcError, _>(response.into_body()).await;
        let message = error.map_or_else(|_| status.to_string(), |error| error.message);
        Err(io::Error::other(format!("node {}: {message}", self.node)))
    }

    pub(crate) fn stream(&self, request: &str, body: Vec<u8>) -> io::Result<BodyReader> {
        let body = self.runtime.block_on(self.send(request, body))?;
        Ok(BodyReader::new(body, self.runtime.clone()))
    }
}

impl TreeSource for RemoteSource {
    fn items(&mut self) -> io::Result<TreeItems> {
        let stream = self.stream("items", Vec::new())?;
        Ok(Box::new(ItemReader::new(BufReader::new(stream))))
    }

    fn read(&mut self, ranges: Vec<FileRange>) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(BufReader::new(self.stream("read", encode(&ranges)?)?)))
    }

    fn digests(&mut self, range: &FileRange) -> io::Result<Option<Vec<BlockDigest>>> {
        let response = async {
            let body = self.send("digests", encode(range)?).await?;
            let body = client::read_body_within(body, RESPONSE_BYTES_MAX, RESPONSE_TIMEOUT);
            body.await.map_err(io::Error::other)
        };
        decode(&self.runtime.block_on(response)?)
    }
}
