//! The node API for volumes: managers request operations, and other nodes read trees with a ticket
//! that a manager has requested for them.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use pontoon_cluster::rpc::{RpcError, json, lines, read_json};
use pontoon_data_wire::requests::{
    ArchiveRequest, ClaimName, FinishRequest, IncomingTree, PlaceRequest, RemoveRequest,
    RetireRequest, StoredTree, TicketRequest, TransferReport, TransferRequest, VolumeData,
};
use pontoon_data_wire::volume_copy::VolumeCopy;
use pontoon_files::remove_tree;
use pontoon_http::{Body, UrlQuery, full};
use pontoon_tree::{
    FileRange, FileTree, LocalSource, TreeSource, WINDOW, decode, encode, pack_volume, write_item,
};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::local::{LocalVolumes, TransferProgress};
use crate::stream::{BodyReader, LimitedWriter, Throttle, write_response};

/// How often the progress of a copy is reported.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The size limit of a request for parts of files, which has their paths.
const RANGES_BYTES_MAX: usize = 16 << 20;

impl LocalVolumes {
    /// Handles a request of a manager. `path` is the part after the prefix.
    pub async fn handle(
        self: &Arc<Self>,
        path: &str,
        request: Request<Incoming>,
    ) -> Response<Body> {
        self.route(path, request).await.unwrap_or_else(RpcError::into_response)
    }

    async fn route(
        self: &Arc<Self>,
        path: &str,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, RpcError> {
        let (parts, body) = request.into_parts();
        match path {
            "list" => self.block(|volumes| volumes.list()).await.map(|v| json(&v)),
            "ticket" => {
                let request: TicketRequest = read_json(body).await?;
                self.block(move |volumes| volumes.issue_ticket(&request)).await.map(|v| json(&v))
            }
            "revoke-ticket" => {
                let ticket: String = read_json(body).await?;
                self.revoke_ticket(&ticket);
                Ok(json(&()))
            }
            "transfer" => self.serve_transfer(read_json(body).await?),
            "borrow" => Ok(self.serve_borrow(parts.uri.query().unwrap_or_default(), body)),
            "download" => self.serve_download(read_json(body).await?),
            "bind" => {
                let request = read_json(body).await?;
                self.block(move |volumes| volumes.serve_bind(&request)).await.map(|v| json(&v))
            }
            "unpack" => self.unpack_body(parts.uri.query(), body).await,
            "finish" => {
                let request: FinishRequest = read_json(body).await?;
                let busy = self.begin(&ClaimName::of(&request.copy), IncomingTree::Copy)?;
                let work = move |volumes: &Self| {
                    let _busy = busy;
                    volumes.directories.finish_copy(&request.operation, &request.copy)
                };
                self.block(work).await.map(|v| json(&v))
            }
            "place" => self.place(read_json(body).await?).await.map(|v| json(&v)),
            "retire" => {
                let request: RetireRequest = read_json(body).await?;
                let work = move |volumes: &Self| volumes.retire(&request.data, &request.copy);
                self.block(work).await.map(|v| json(&v))
            }
            "describe" => {
                let copy: VolumeCopy = read_json(body).await?;
                let work = move |volumes: &Self| volumes.directories.describe_again(&copy);
                self.block(work).await.map(|v| json(&v))
            }
            "remove" => {
                let request: RemoveRequest = read_json(body).await?;
                self.block(move |volumes| volumes.remove(&request)).await.map(|v| json(&v))
            }
            "pause" => {
                let paused = self.pause(read_json(body).await?).await;
                paused.map(|v| json(&v)).map_err(|e| self.explain(&e))
            }
            "deleted" => self.serve_deleted(read_json(body).await?).await.map(|v| json(&v)),
            "measure" => {
                let data: Vec<VolumeData> = read_json(body).await?;
                self.block(move |volumes| volumes.measure(&data)).await.map(|v| json(&v))
            }
            "disk" => self.block(Self::measure_disk).await.map(|v| json(&v)),
            "compare-upload" => self.serve_comparison(body).await,
            "host" => self.serve_host(read_json(body).await?).await,
            "resume" => Ok(json(&self.resume(&read_json::<String, _>(body).await?))),
            "archive" => self.serve_archive(read_json(body).await?),
            _ => Err(RpcError::not_found(format!("request {path:?} not found"))),
        }
    }

    /// Runs file operations outside of the runtime's worker threads.
    pub(crate) async fn block<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> Result<T, RpcError> {
        let volumes = Arc::clone(self);
        let result = pontoon_blocking::spawn(move || work(&volumes)).await;
        let result = result.map_err(|e| RpcError::internal(&e))?;
        result.map_err(|error| self.explain(&error))
    }

    /// Adds this node's name to an error. A full disk has a status of its own.
    pub(crate) fn explain(&self, error: &io::Error) -> RpcError {
        let status = match error.kind() {
            io::ErrorKind::StorageFull => StatusCode::INSUFFICIENT_STORAGE,
            _ => StatusCode::CONFLICT,
        };
        RpcError::new(status, format!("node {}: {error}", self.node))
    }

    /// Makes an incoming tree the new data of a volume, and returns the path.
    async fn place(self: &Arc<Self>, request: PlaceRequest) -> Result<String, RpcError> {
        let incoming =
            if request.replicated { IncomingTree::Replicated } else { IncomingTree::Volume };
        let busy = self.begin(&request.claim, incoming)?;
        let work = move |volumes: &Self| {
            let _busy = busy;
            let PlaceRequest { claim, operation, volume, replicated } = request;
            let path = match replicated {
                true => {
                    volumes.directories.in_replica(&volume)?.place_in_replica(&claim, &operation)?
                }
                false => volumes.directories.place(&claim, &operation, &volume)?,
            };
            path.into_os_string().into_string().map_err(|path| {
                io::Error::other(format!("the path {} is not valid UTF-8", path.display()))
            })
        };
        self.block(work).await
    }

    /// Copies a tree, and streams the progress. The copy ends when the client disconnects.
    fn serve_transfer(
        self: &Arc<Self>,
        request: TransferRequest,
    ) -> Result<Response<Body>, RpcError> {
        let busy = self.begin(&request.claim, request.incoming)?;
        let (volumes, progress) = (Arc::clone(self), Arc::<TransferProgress>::default());
        let (runtime, counters) = (Handle::current(), Arc::clone(&progress));
        let mut work = pontoon_blocking::spawn(move || {
            let _busy = busy;
            let copied = volumes.transfer(&request, &counters, runtime);
            copied.map_err(|error| volumes.explain(&error))
        });
        let (reports, receiver) = mpsc::channel(1);
        let reporting = async move {
            let mut interval = tokio::time::interval(REPORT_INTERVAL);
            let result = loop {
                tokio::select! {
                    result = &mut work => break result,
                    _ = interval.tick() => {
                        let missing = progress.missing.load(Ordering::Relaxed);
                        let report = TransferReport::Progress {
                            written: progress.written.load(Ordering::Relaxed),
                            missing: Some(missing).filter(|missing| *missing > 0),
                        };
                        if reports.send(report).await.is_err() {
                            progress.cancelled.store(true, Ordering::Relaxed);
                        }
                    }
                }
            };
            let last = match result {
                Ok(Ok(totals)) => TransferReport::Done(totals),
                Ok(Err(error)) => TransferReport::Failed(error),
                Err(error) => TransferReport::Failed(RpcError::internal(&error)),
            };
            // The client may be gone.
            drop(reports.send(last).await);
        };
        tokio::spawn(reporting.boxed());
        Ok(lines::stream_response(receiver, std::future::pending()))
    }

    /// Unpacks the archive in the body as the incoming data of a volume.
    async fn unpack_body(
        self: &Arc<Self>,
        query: Option<&str>,
        body: Incoming,
    ) -> Result<Response<Body>, RpcError> {
        let query: Option<UrlQuery> = UrlQuery::parse(query.unwrap_or_default());
        let value = |name: &str| query.as_ref().and_then(|query| query.first(name)).cloned();
        let required = |name: &str| {
            value(name)
                .ok_or_else(|| RpcError::bad_request(format!("the parameter {name} is missing")))
        };
        let claim = ClaimName { namespace: required("namespace")?, name: required("name")? };
        let present = VolumeData { volume: required("volume")?, directory: required("directory")? };
        let operation = required("operation")?;
        let busy = self.begin(&claim, IncomingTree::Volume)?;
        let archive = BodyReader::new(body, Handle::current());
        let work = move |volumes: &Self| {
            let _busy = busy;
            volumes.unpack(&claim, &present, &operation, archive)
        };
        self.block(work).await.map(|totals| json(&totals))
    }

    /// Streams a copy as a tar archive.
    fn serve_archive(&self, request: ArchiveRequest) -> Result<Response<Body>, RpcError> {
        let ArchiveRequest { claim, copy, rate } = request;
        let scratch = self.directories.create_scratch(&claim).map_err(|e| self.explain(&e))?;
        let path = self.directories.path(&StoredTree::Copy(claim, copy));
        let tree = path.and_then(|path| FileTree::open(&path)).map_err(|e| self.explain(&e))?;
        Ok(write_response(move |writer| {
            let mut writer = LimitedWriter { writer, limit: Throttle::new(rate) };
            let written = pack_volume(&tree, &scratch, &mut writer);
            // The cleanup deletes the rest later.
            drop(remove_tree(&scratch));
            written
        }))
    }

    /// Handles the request of a node that copies a tree from here.
    pub async fn serve_tree(
        &self,
        reader: &str,
        path: &str,
        request: Request<Incoming>,
    ) -> Response<Body> {
        let (parts, body) = request.into_parts();
        if ["upload", "release-upload"].contains(&path) {
            return self.serve_upload(path, body).await.unwrap_or_else(RpcError::into_response);
        }
        // Another node is about to have a snapshot that a restore of this disk would endanger.
        pontoon_deletions::note_new_data();
        let ticket = parts.uri.query().and_then(|query| query.strip_prefix("ticket="));
        let source = ticket.and_then(|ticket| self.redeem_ticket(ticket, reader));
        let Some(source) = source else {
            return RpcError::forbidden(
                "the requesting node has no valid ticket to read this volume's data",
            )
            .into_response();
        };
        let response = self.read_tree(source, path, body).await;
        response.unwrap_or_else(RpcError::into_response)
    }

    async fn read_tree(
        &self,
        mut source: LocalSource,
        path: &str,
        body: Incoming,
    ) -> Result<Response<Body>, RpcError> {
        match path {
            "items" => Ok(write_response(move |writer| {
                for item in source.items()? {
                    write_item(writer, Some(&item?))?;
                }
                write_item(writer, None)
            })),
            "read" => {
                let ranges: Vec<FileRange> = read_encoded(body).await?;
                Ok(write_response(move |writer| {
                    io::copy(&mut source.read(ranges)?, writer).map(drop)
                }))
            }
            "digests" => {
                let range: FileRange = read_encoded(body).await?;
                if range.range.end.saturating_sub(range.range.start) > WINDOW {
                    return Err(RpcError::bad_request("the range is too large"));
                }
                let work = move || encode(&source.digests(&range)?);
                let digests = pontoon_blocking::spawn(work).await;
                let digests = digests.map_err(|e| RpcError::internal(&e))?;
                digests.map(|v| Response::new(full(v))).map_err(|e| self.explain(&e))
            }
            _ => Err(RpcError::not_found(format!("request {path:?} not found"))),
        }
    }
}

/// Reads a body that `pontoon_tree` has encoded.
async fn read_encoded<T: serde::de::DeserializeOwned>(body: Incoming) -> Result<T, RpcError> {
    let body = Limited::new(body, RANGES_BYTES_MAX).collect().await;
    let bytes = body.map_err(|e| RpcError::bad_request(format!("read the body: {e}")))?.to_bytes();
    decode(&bytes).map_err(|e| RpcError::bad_request(e.to_string()))
}
