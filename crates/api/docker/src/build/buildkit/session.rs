//! A session: the connection on which this node calls a client.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, stream};
use http::{HeaderMap, HeaderName, HeaderValue};
use pontoon_builder::{BuildError, BuildResult};
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_grpc::client::{ClientSettings, GrpcClient, GrpcError, GrpcStream};
use pontoon_grpc::{Code, GrpcCall, HttpResponse, decode, error_response, frame, stream_response};
use pontoon_http::client::http2::Http2Settings;
use pontoon_http::{BoxedStream, percent};
use pontoon_image::RegistryCredentials;
use tokio_util::io::{InspectReader, ReaderStream, StreamReader};
use tokio_util::sync::CancellationToken;

use super::messages::{Credentials, MESSAGE_LIMITS, Name, Payload, failure};
use super::table::Table;

const PIPE_BYTES: usize = 64 << 10;

pub(super) struct Session {
    client: GrpcClient,
    /// The same for all builds of one directory on one computer.
    pub shared_key: String,
}

/// What a client says about a new session.
pub(super) struct SessionNames {
    id: String,
    shared_key: String,
}

impl SessionNames {
    pub(super) fn of(headers: &HeaderMap) -> DockerResult<Self> {
        let header =
            |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
        let id = header("x-docker-expose-session-uuid")
            .ok_or_else(|| DockerError::bad_request("the session has no ID"))?;
        Ok(Self { id, shared_key: header("x-docker-expose-session-sharedkey").unwrap_or_default() })
    }
}

/// `Control.Session`: a session whose bytes are the messages of a call. `bake` shares files by one.
pub(super) fn serve_in_call(sessions: Arc<Table<Session>>, call: GrpcCall) -> HttpResponse {
    let names = match SessionNames::of(call.headers()) {
        Ok(names) => names,
        Err(error) => return error_response(&failure(error)),
    };

    let received = stream::try_unfold(call.into_messages(), async |mut messages| {
        let chunk =
            messages.next().await.and_then(|message| message.map(decode::<Payload>).transpose());
        let chunk = chunk.map_err(|status| io::Error::other(status.message))?;
        io::Result::Ok(chunk.map(|chunk| (chunk.data, messages)))
    });
    let (writer, sent) = tokio::io::duplex(PIPE_BYTES);
    let stream = tokio::io::join(StreamReader::new(Box::pin(received)), writer);
    tokio::spawn(serve(sessions, names, Box::new(stream)).boxed());

    let frames =
        ReaderStream::new(sent).map(|data| Ok(frame(&Payload { data: data.map_err(failure)? })));
    stream_response(frames.boxed())
}

/// Keeps a session in the table until its client disconnects.
pub(super) async fn serve(sessions: Arc<Table<Session>>, names: SessionNames, stream: BoxedStream) {
    let SessionNames { id, shared_key } = names;
    // The connection's task drops the stream at its end, and so the guard.
    let closed = CancellationToken::new();
    let ((reader, writer), guard) = (tokio::io::split(stream), closed.clone().drop_guard());
    let reader = InspectReader::new(reader, move |_| _ = &guard);

    let settings = ClientSettings {
        base: "http://session".to_owned(),
        user_agent: "pontoon",
        response_max: MESSAGE_LIMITS.receive_max,
        http2: Http2Settings {
            stream_window: 4 << 20,
            connection_window: 16 << 20,
            keep_alive: None,
        },
    };
    let Ok(client) = GrpcClient::new(Box::new(tokio::io::join(reader, writer)), settings).await
    else {
        return;
    };
    if let Some(_registration) = sessions.insert(id, Arc::new(Session { client, shared_key })) {
        closed.cancelled().await;
    }
}

pub(super) fn client_error(error: GrpcError) -> BuildError {
    match error {
        GrpcError::Status { message, .. } => BuildError::new(message),
        other => BuildError::new(format!("the connection to the client has failed: {other}")),
    }
}

impl Session {
    /// Makes a call that a client may not serve, or for which it may have nothing.
    async fn ask<T: prost::Message + Default>(
        &self,
        method: &str,
        name: &str,
    ) -> BuildResult<Option<T>> {
        let absent = [Code::NotFound as u32, Code::Unimplemented as u32];
        match self.client.call(method, &Name { name: name.to_owned() }).await {
            Err(GrpcError::Status { code, .. }) if absent.contains(&code) => Ok(None),
            answer => answer.map(Some).map_err(client_error),
        }
    }

    pub(super) async fn secret(&self, id: &str) -> BuildResult<Option<Vec<u8>>> {
        let secret: Option<Payload> =
            self.ask("/moby.buildkit.secrets.v1.Secrets/GetSecret", id).await?;
        Ok(secret.map(|secret| secret.data.into()))
    }

    pub(super) async fn credentials(
        &self,
        registry: &str,
    ) -> BuildResult<Option<RegistryCredentials>> {
        // Clients know Docker Hub by the host of its API.
        let host = if registry == "docker.io" { "registry-1.docker.io" } else { registry };
        let login: Option<Credentials> =
            self.ask("/moby.filesync.v1.Auth/Credentials", host).await?;

        let login = login.filter(|login| !login.username.is_empty());
        Ok(login.map(|Credentials { username, secret }| RegistryCredentials {
            username,
            password: secret,
        }))
    }

    /// Opens a stream with lists as its metadata.
    pub(super) async fn listen(
        &self,
        method: &str,
        lists: &[(&str, &[String])],
    ) -> BuildResult<GrpcStream> {
        let mut metadata = HeaderMap::new();
        let mut add = |name: &str, value: &str| -> Result<(), Box<dyn std::error::Error>> {
            Ok(metadata
                .try_append(HeaderName::try_from(name)?, HeaderValue::from_bytes(value.as_bytes())?)
                .map(drop)?)
        };
        for (name, values) in lists {
            let is_plain =
                values.iter().all(|value| value.bytes().all(|byte| matches!(byte, b' '..=b'~')));
            for value in *values {
                add(
                    name,
                    &if is_plain { value.clone() } else { percent::encode(value).to_string() },
                )
                .map_err(BuildError::new)?;
            }
            if !is_plain {
                add(&format!("{name}-encoded"), "1").map_err(BuildError::new)?;
            }
        }
        self.client.listen(method, metadata).await.map_err(client_error)
    }

    /// The archive that a client offers under this path.
    pub(super) async fn upload(
        &self,
        path: &str,
    ) -> BuildResult<BoxStream<'static, io::Result<Bytes>>> {
        let lists =
            [("urlhost", &["buildkit-session".to_owned()][..]), ("urlpath", &[path.to_owned()])];
        let chunks = self.listen("/moby.upload.v1.Upload/Pull", &lists).await?;

        let chunks = stream::try_unfold(chunks, async |mut chunks| {
            let chunk: Option<Payload> = chunks.receive().await.map_err(io::Error::other)?;
            io::Result::Ok(chunk.map(|chunk| (chunk.data, chunks)))
        });
        Ok(chunks.boxed())
    }
}
