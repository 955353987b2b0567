//! Serves `kubelet.sock`, at which plugins register.

use std::collections::VecDeque;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use futures::FutureExt;
use futures::future::BoxFuture;
use pontoon_grpc::{Code, GrpcCall, GrpcStatus, HttpResponse, error_response, unary};
use pontoon_plugins::socket::{SERVER, listen};
use tokio::net::{UnixListener, UnixStream};
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use crate::api::{NODE_SOCKET, REGISTER, RegisterRequest};
use crate::{DeviceManager, authority};

/// A further connection ends the oldest one. A plugin needs its own for a moment only.
const CONNECTIONS_MAX: usize = 64;
/// The pause after the socket could not be opened, or a connection not be accepted.
const PAUSE: Duration = Duration::from_secs(10);
const BUFFER_BYTES: usize = 4096;

/// Serves the socket in this directory, until the future is dropped. It never returns.
pub(crate) async fn serve(manager: DeviceManager, directory: PathBuf) {
    let mut has_failed = false;
    let listener = loop {
        match open(&directory) {
            Ok(listener) => break listener,
            Err(error) if !std::mem::replace(&mut has_failed, true) => {
                warn!(directory = %directory.display(), %error, "no device plugin can register");
            }
            Err(_) => {}
        }
        tokio::time::sleep(PAUSE).await;
    };

    let mut connections: VecDeque<AbortOnDropHandle<()>> = VecDeque::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        connections.retain(|connection| !connection.is_finished());
        if connections.len() >= CONNECTIONS_MAX {
            connections.pop_front();
        }
        let connection = serve_connection(stream, manager.clone(), directory.clone());
        connections.push_back(AbortOnDropHandle::new(tokio::spawn(connection.boxed())));
    }
}

/// Opens the socket. Plugins register again when they see that, or miss their own sockets.
fn open(directory: &Path) -> io::Result<UnixListener> {
    if directory.parent().is_some_and(pontoon_plugins::has_kubelet) {
        return Err(io::Error::other("a kubelet uses the directory"));
    }

    for entry in fs::read_dir(directory)?.flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_socket()) {
            // Its plugin may have removed it just now.
            fs::remove_file(entry.path()).ok();
        }
    }
    listen(&directory.join(NODE_SOCKET))
}

async fn serve_connection(stream: UnixStream, manager: DeviceManager, directory: PathBuf) {
    let (from_client, to_client) = stream.into_split();
    let (requests, replaced) = tokio::io::duplex(BUFFER_BYTES);
    let stream = Box::new(tokio::io::join(replaced, to_client));
    let handler = move |call| handle(call, manager.clone(), directory.clone());

    tokio::select! {
        _ = authority::copy(from_client, requests) => {}
        () = pontoon_grpc::serve(stream, SERVER, handler) => {}
    }
}

fn handle(
    call: GrpcCall,
    manager: DeviceManager,
    directory: PathBuf,
) -> BoxFuture<'static, HttpResponse> {
    if call.uri().path() != REGISTER {
        let status = GrpcStatus::new(Code::Unimplemented, format!("only {REGISTER} is served"));
        return std::future::ready(error_response(&status)).boxed();
    }

    let register = |request: RegisterRequest| async move {
        let RegisterRequest { version, endpoint, resource_name } = request;
        // As in Go, an absolute endpoint lies in the directory too.
        let name = endpoint.trim_start_matches('/');
        let socket = directory.join(name);
        let result = match name.is_empty() || name.split('/').any(|part| part == "..") {
            true => Err(format!("the endpoint {endpoint:?} is no socket beside {NODE_SOCKET}")),
            false => manager.register(&resource_name, &[version], &socket, &socket).await,
        };
        result.map_err(|why| {
            warn!(why, "refused a device plugin");
            GrpcStatus::new(Code::Unknown, why)
        })
    };
    unary(call, register).boxed()
}
