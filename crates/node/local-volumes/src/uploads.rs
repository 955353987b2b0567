//! Brings uploads from the manager that received them to the node of their volume.
//!
//! The node is often unknown during the upload, so the manager keeps it in its
//! [spool](UploadSpool).
//! The task that needs it downloads it from there, or links its large files if it runs on that
//! manager. Then the manager deletes it.

use std::io;
use std::sync::Arc;

use http::Response;
use hyper::body::Incoming;
use pontoon_cluster::rpc::{RpcError, json, read_json};
use pontoon_data_wire::requests::StoredTree;
use pontoon_data_wire::uploads::UploadSpool;
use pontoon_data_wire::uploads::{CompareRequest, VolumeState, read_large};
use pontoon_distribution::Peers;
use pontoon_http::Body;
use pontoon_mounts::uploads::UploadName;
use pontoon_mounts::uploads::{ProjectDirectory, UploadContents, UploadSource};
use pontoon_uploads::buffered;
use tokio::runtime::Handle;

use crate::local::LocalVolumes;
use crate::remote::RemoteSource;
use crate::stream::write_response;

impl LocalVolumes {
    pub(crate) async fn serve_comparison(
        self: &Arc<Self>,
        body: Incoming,
    ) -> Result<Response<Body>, RpcError> {
        let request: CompareRequest = read_large(body).await?;
        self.block(move |volumes| {
            let path = volumes.directories.path(&StoredTree::Volume(request.data))?;
            let directory = ProjectDirectory::open(&path, &request.top)?;
            let mut state = VolumeState {
                status: directory.status(),
                free_bytes: volumes.directories.free_bytes().ok(),
                ..VolumeState::default()
            };
            if let Some(project) = &request.project {
                (state.baseline, state.comparison) =
                    directory.compare(project, &request.overwrite, !request.is_read_only)?;
            } else {
                // Without it the manager asks for a comparison, which reports the error.
                state.baseline_digest = directory.baseline_digest().unwrap_or_default();
            }
            Ok(json(&state))
        })
        .await
    }

    /// Serves any node. The ID of an upload is its ticket: only the volume's tasks have that.
    pub(crate) async fn serve_upload(
        &self,
        path: &str,
        body: Incoming,
    ) -> Result<Response<Body>, RpcError> {
        let name: UploadName = read_json(body).await?;
        let spool = self.spool.clone();
        if path == "release-upload" {
            pontoon_blocking::spawn(move || spool.remove(&name));
            return Ok(json(&()));
        }
        let opened = pontoon_blocking::spawn(move || spool.open(&name)).await;
        let opened = opened.map_err(|error| RpcError::internal(&error))?;
        let upload = opened.map_err(|error| RpcError::not_found(error.to_string()))?;
        Ok(write_response(move |writer| io::copy(&mut buffered(upload), writer).map(drop)))
    }
}

/// Where this node's tasks get their uploads.
pub(crate) struct Downloads {
    pub node: String,
    pub spool: UploadSpool,
    pub peers: Peers,
}

impl Downloads {
    fn request(
        &self,
        node: &str,
        request: &str,
        name: &UploadName,
    ) -> io::Result<Box<dyn UploadContents>> {
        let manager = RemoteSource {
            peers: self.peers.clone(),
            node: node.to_owned(),
            ticket: String::new(),
            runtime: Handle::current(),
        };
        Ok(Box::new(buffered(manager.stream(request, serde_json::to_vec(name)?)?)))
    }
}

impl UploadSource for Downloads {
    fn open(&self, node: &str, name: &UploadName) -> io::Result<Box<dyn UploadContents>> {
        match node == self.node {
            true => Ok(Box::new(self.spool.open(name)?)),
            false => self.request(node, "upload", name),
        }
    }

    fn release(&self, node: &str, name: &UploadName) {
        if node == self.node {
            self.spool.remove(name);
        } else if !node.is_empty()
            && let Err(error) = self.request(node, "release-upload", name)
        {
            tracing::debug!(%error, "cannot release an upload, which expires instead");
        }
    }
}
