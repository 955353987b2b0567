//! Starts a container with clients that are attached before its program runs, so that they get all
//! of its output.

use super::{RESPONSE_TIMEOUT, Sandbox};
use crate::error::Result;
use crate::exec::{AttachStdin, AttachedStreams};
use crate::info::ContainerInfo;
use crate::protocol::{ShimRequest, ShimResponse};

impl Sandbox {
    /// Like [`Self::start`], and attaches a client for each of `clients`. The streams are in the
    /// same order; a client that the shim refuses has an error.
    pub async fn start_attached(
        &self,
        container: &str,
        clients: &[AttachStdin],
    ) -> Result<(ContainerInfo, Vec<Result<AttachedStreams>>)> {
        let attach =
            |stdin: &AttachStdin| ShimRequest::Attach { id: container.into(), stdin: *stdin };
        let start = std::iter::once(ShimRequest::Start(container.to_owned()));
        let requests: Vec<ShimRequest> = start.chain(clients.iter().map(attach)).collect();
        let mut connection = self.connect().await?;
        // The shim reads the output of containers only between the requests of different polls.
        let mut responses = connection.request_all(&requests, RESPONSE_TIMEOUT).await?.into_iter();
        let info = match responses.next() {
            Some(ShimResponse::Container(info)) => info,
            Some(ShimResponse::Refused(refusal)) => return Err(refusal.into()),
            _ => return Err(self.unexpected_response()),
        };
        let streams = responses.map(|response| match response {
            ShimResponse::Streams(set) => self.take_streams(&mut connection, set),
            ShimResponse::Refused(refusal) => Err(refusal.into()),
            _ => Err(self.unexpected_response()),
        });
        Ok((info, streams.collect()))
    }
}
