//! The builder's side of `pontoon-build/1`, the protocol of `pontoon build`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{SinkExt, StreamExt};
use pontoon_build_wire::{
    BuildGuest, BuildOrder, BuildSummary, CheckImage, FromBuilder, FromClient, ListedEntry,
    ListedKind, decode, encode, framed,
};
use pontoon_dockerfile::{NamedContext, PlanOptions};
use pontoon_http::BoxedStream;
use pontoon_image::{Digest, ImageReference, Keychain};
use pontoon_tree::{EntryKind, TreeEntry};
use serde_json::json;
use tokio::sync::{Mutex, mpsc};

use crate::builder::Builder;
use crate::built::BuiltImage;
use crate::context::{BuildContext, ContextEntry, ContextListing};
use crate::error::{BuildError, BuildResult};
use crate::events::{Reporter, StepReporter};
use crate::request::{BuildClient, BuildRequest};

/// How many messages wait in each direction.
const QUEUE: usize = 16;
const ORDER_TIMEOUT: Duration = Duration::from_secs(30);

const GUEST_NETWORKS: [&str; 2] = ["default", "none"];
/// The digits of an image's ID in its tag: too many to find another image for that tag.
const TAG_DIGITS: usize = 16;

/// Serves one build, which ends if the client disconnects.
pub fn serve_build(
    builder: Builder,
    stream: BoxedStream,
    guest: Option<BuildGuest>,
) -> BoxFuture<'static, BuildResult<BuildSummary>> {
    serve_build_with_logins(builder, stream, guest, Keychain::default())
}

/// Like [`serve_build`], with logins to registries besides the client's own. The client never
/// sees them.
pub fn serve_build_with_logins(
    builder: Builder,
    stream: BoxedStream,
    guest: Option<BuildGuest>,
    logins: Keychain,
) -> BoxFuture<'static, BuildResult<BuildSummary>> {
    Box::pin(async move {
        let (mut sink, mut frames) = framed(stream).split();
        let ((outgoing, mut to_send), (received, incoming)) =
            (mpsc::channel(QUEUE), mpsc::channel(QUEUE));
        let reading = async move {
            while let Some(Ok(frame)) = frames.next().await {
                let Ok(message) = decode(&frame) else { break };
                // After the end of the build, the client's messages are dropped until it has the result.
                drop(received.send(message).await);
            }
        };
        let writing = async move {
            while let Some(Ok(frame)) = to_send.recv().await.as_ref().map(encode) {
                drop(sink.send(frame).await);
            }
        };

        let incoming = Mutex::new(incoming);
        let client = StreamClient { builder, guest, logins, outgoing, incoming };
        tokio::select! {
            biased;
            (built, ()) = futures::future::join(client.run(), writing) => built,
            () = reading => Err(BuildError::new("the client has disconnected")),
        }
    })
}

struct StreamClient {
    builder: Builder,
    guest: Option<BuildGuest>,
    logins: Keychain,
    outgoing: mpsc::Sender<FromBuilder>,
    incoming: Mutex<mpsc::Receiver<FromClient>>,
}

fn unexpected() -> BuildError {
    BuildError::new("the client has sent an unexpected message")
}

impl StreamClient {
    async fn run(self) -> BuildResult<BuildSummary> {
        let Ok(Ok(FromClient::Order(order, directories))) =
            tokio::time::timeout(ORDER_TIMEOUT, self.next()).await
        else {
            return Err(unexpected());
        };

        let (reporter, mut events) = Reporter::channel();
        let building = self.build(*order, directories, reporter);
        let forwarding = async {
            while let Some(event) = events.recv().await {
                self.send(FromBuilder::Event(event)).await;
            }
        };

        let (result, ()) = tokio::join!(building, forwarding);
        self.send(FromBuilder::Result(result.clone().map_err(|error| error.to_string()))).await;
        result
    }

    fn scope(&self) -> &str {
        self.guest.as_ref().map_or("", |guest| &guest.scope)
    }

    async fn build(
        &self,
        order: BuildOrder,
        directories: Vec<String>,
        reporter: Reporter,
    ) -> BuildResult<BuildSummary> {
        if let Some(guest) = &self.guest {
            (guest.check_names)(&order).map_err(BuildError::new)?;
            if let Some(network) =
                order.network.as_ref().filter(|n| !GUEST_NETWORKS.contains(&n.as_str()))
            {
                return Err(BuildError::new(format!(
                    "only an administrator's own build may use the network {network}; use default or none"
                )));
            }
        }

        let (mut names, repository) = (order.names.clone(), order.repository.clone());
        let scope = self.scope().to_owned();
        let kept_bases = self.guest.as_ref().map(|it| it.kept_bases.clone()).unwrap_or_default();
        let request = BuildRequest { kept_bases, scope, ..request(order, directories) };
        let built = self.builder.build(request, self, &reporter).await?;
        names.extend(repository.map(|name| name_by_id(&name, &built)).transpose()?);
        let id = self.builder.export(&built, &names, &reporter).await?.id;

        let exposed = built.document.config.exposed_ports.keys();
        let ports = exposed.filter_map(|port| port.trim_end_matches("/tcp").parse().ok()).collect();
        let BuiltImage { document, base_images, .. } = built;
        Ok(BuildSummary { id, names, architecture: document.architecture, ports, base_images })
    }

    async fn send(&self, message: FromBuilder) {
        drop(self.outgoing.send(message).await);
    }

    async fn next(&self) -> BuildResult<FromClient> {
        self.incoming.lock().await.recv().await.ok_or_else(unexpected)
    }

    async fn receive(
        &self,
        name: &str,
        paths: &BTreeSet<String>,
        step: &StepReporter,
    ) -> BuildResult<Arc<BuildContext>> {
        self.send(FromBuilder::List { directory: name.to_owned(), paths: paths.clone() }).await;
        let mut listing = ContextListing::default();
        let identity = loop {
            match self.next().await? {
                FromClient::Entries(entries) => {
                    entries.into_iter().try_for_each(|entry| listing.push(context_entry(entry)))?
                }
                FromClient::Listed(identity) => break identity,
                _ => return Err(unexpected()),
            }
        };

        let description = format!("files of {identity}");
        let mut update = self
            .builder
            .update_context(&["stream", self.scope(), &identity], description, listing)
            .await?;
        self.send(FromBuilder::Send(std::mem::take(&mut update.needed))).await;
        while !update.is_complete() {
            let FromClient::Data(position, data) = self.next().await? else {
                return Err(unexpected());
            };
            update.write(position, data, Some(step)).await?;
        }
        update.finish(Some(step)).await
    }
}

fn context_entry(listed: ListedEntry) -> ContextEntry {
    let ListedEntry { path, kind, mode, mtime, .. } = listed;
    let kind = match kind {
        ListedKind::Directory => EntryKind::Directory,
        ListedKind::File { size } => EntryKind::File { size },
        ListedKind::Symlink { target } => EntryKind::Symlink { target },
    };
    let entry = TreeEntry {
        path,
        kind,
        mode,
        uid: 0,
        gid: 0,
        mtime,
        xattrs: Vec::new(),
        linked_inode: None,
        allocated: 0,
    };
    ContextEntry { entry, first_link: None }
}

fn name_by_id(repository: &str, built: &BuiltImage) -> BuildResult<ImageReference> {
    let id = Digest::of(&built.config()).to_string();
    let tag: String = id.chars().skip("sha256:".len()).take(TAG_DIGITS).collect();
    format!("{repository}:{tag}").parse().map_err(BuildError::new)
}

fn request(order: BuildOrder, directories: Vec<String>) -> BuildRequest {
    let BuildOrder { dockerfile, target, arguments, labels, aliases, network, extra_hosts, .. } =
        order;
    let images = aliases.into_iter().map(|(name, image)| (name, NamedContext::Image(image)));
    let directories =
        directories.into_iter().map(|name| (name.clone(), NamedContext::Directory(name)));
    let contexts = images.chain(directories).collect();

    let mut request = BuildRequest {
        dockerfile,
        options: PlanOptions { target, arguments, labels, contexts, ..PlanOptions::default() },
        uncached: order.ignores_cache.then(Vec::new),
        pulls: order.pulls,
        allows_host_network: network.as_deref() == Some("host"),
        ..BuildRequest::default()
    };
    let network = network.filter(|mode| mode != "default");
    request.host_config.extend(network.map(|mode| ("NetworkMode".to_owned(), json!(mode))));
    request.host_config.insert("ExtraHosts".to_owned(), json!(extra_hosts));
    request
}

impl BuildClient for StreamClient {
    fn context<'a>(
        &'a self,
        name: &'a str,
        paths: &'a BTreeSet<String>,
        step: &'a StepReporter,
    ) -> BoxFuture<'a, BuildResult<Arc<BuildContext>>> {
        Box::pin(self.receive(name, paths, step))
    }

    fn secret<'a>(&'a self, id: &'a str) -> BoxFuture<'a, BuildResult<Option<Vec<u8>>>> {
        Box::pin(async move {
            self.send(FromBuilder::Secret(id.to_owned())).await;
            let FromClient::Secret(value) = self.next().await? else { return Err(unexpected()) };
            Ok(value)
        })
    }

    fn keychain<'a>(&'a self, image: &'a ImageReference) -> BoxFuture<'a, BuildResult<Keychain>> {
        Box::pin(async move {
            self.send(FromBuilder::Login(image.registry().unwrap_or_default().to_owned())).await;
            let FromClient::Login(login) = self.next().await? else { return Err(unexpected()) };

            let keychain = login.map(|json| Keychain::of_config_json(json.as_bytes())).transpose();
            let mut keychain = keychain
                .map_err(|error| BuildError::new(format!("Docker's config.json: {error}")))?
                .unwrap_or_default();
            keychain.extend(self.logins.clone());
            Ok(keychain)
        })
    }

    fn image_check(&self) -> Option<&CheckImage> {
        self.guest.as_ref().map(|guest| &*guest.check_image)
    }
}
