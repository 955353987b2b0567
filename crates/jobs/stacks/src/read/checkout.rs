//! A commit that this manager has fetched, and the builds from its files.

use std::path::PathBuf;

use futures::future::BoxFuture;
use pontoon_build_wire::{BuildLines, BuildSummary, LocalBuild, order_build};
use pontoon_git::GitRequest;
use pontoon_http::BoxedStream;
use pontoon_image::Scratch;

use crate::read::host::StackHost;

const STREAM_BYTES: usize = 256 << 10;

/// A directory that is deleted off the runtime's threads.
pub struct Checkout {
    directory: Option<Scratch>,
    pub files: PathBuf,
}

impl Checkout {
    /// Gives a request its directory.
    ///
    /// # Errors
    /// If that cannot be created.
    pub fn prepare(host: &StackHost, request: &mut GitRequest) -> Result<Self, String> {
        let mut checkout = Self::empty(host)?;
        request.directory.clone_from(&checkout.files);
        checkout.files = request.work_tree();
        Ok(checkout)
    }

    /// An empty directory for the caller to fill.
    ///
    /// # Errors
    /// If it cannot be created.
    pub fn empty(host: &StackHost) -> Result<Self, String> {
        let directory = host.images.images().store.scratch().map_err(|why| why.to_string())?;
        let files = directory.path().canonicalize().map_err(|why| why.to_string())?;
        Ok(Self { directory: Some(directory), files })
    }
}

impl Drop for Checkout {
    fn drop(&mut self) {
        if let (Some(directory), Ok(runtime)) =
            (self.directory.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn_blocking(move || drop(directory));
        }
    }
}

/// Builds from directories of this computer. `serve` runs a builder on the stream that it gets, and
/// its result is returned, too.
pub fn build_checkout<T: Send + 'static>(
    build: LocalBuild,
    serve: impl FnOnce(BoxedStream) -> BoxFuture<'static, T>,
    mut log: impl FnMut(&str) + Send + 'static,
) -> BoxFuture<'static, (Result<BuildSummary, String>, T)> {
    let (client, server) = tokio::io::duplex(STREAM_BYTES);
    let serving = serve(Box::new(server));

    // The client reads files on its thread. It ends when the server is dropped.
    let runtime = tokio::runtime::Handle::current();
    let ordering = pontoon_blocking::spawn(move || {
        let mut lines = BuildLines::default();
        let mut report = |event| log(&lines.log_text(&event));
        runtime.block_on(order_build(Box::new(client), &build, &mut report))
    });
    Box::pin(async move {
        let (built, served) = tokio::join!(ordering, serving);
        (built.unwrap_or_else(|why| Err(why.to_string())), served)
    })
}
