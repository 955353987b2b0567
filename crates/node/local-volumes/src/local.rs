//! Executes the requests of managers about the data on a node's disk: copies, archives, and pauses
//! of the pods that write to it.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures::FutureExt;
use parking_lot::Mutex;
use pontoon_agent::{Agent, PausedPods};
use pontoon_cluster::rpc::RpcError;
use pontoon_data_wire::requests::{
    ClaimName, IncomingTree, PauseRequest, RemoveRequest, StoredTree, StoredVolumes, TicketRequest,
    TransferRequest, VolumeData,
};
use pontoon_data_wire::uploads::UploadSpool;
use pontoon_data_wire::volume_copy::VolumeCopy;
use pontoon_distribution::Peers;
use pontoon_image::headroom::Urgency;
use pontoon_metrics::maps::Counted;
use pontoon_model::docker_volumes::is_record_name;
use pontoon_restic::RemoteSigner;
use pontoon_supervisor::PeriodicJob;
use pontoon_tree::{
    BasisTree, CopyJob, CopyTotals, FileTree, LocalSource, SourceUser, TreeSource, copy_tree,
    missing_bytes, unpack_volume,
};
use pontoon_units::format_size;
use rustix::fs::syncfs;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::directories::TreeDirectories;
use crate::host::RemoveNamedVolume;
use crate::remote::RemoteSource;
use crate::stream::Throttle;
use crate::uploads::Downloads;

/// How long a ticket is valid after its last use.
const TICKET_LIFETIME: Duration = Duration::from_secs(60 * 60);
/// The free space is checked again after this number of written bytes.
const SPACE_CHECK_BYTES: u64 = 64 << 20;
/// How often interrupted copies are looked for.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// How long one of Docker's volumes may take to release its former data, and how often that is
/// checked.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
const RENAME_TIMEOUT: Duration = Duration::from_secs(1);
const RELEASE_INTERVAL: Duration = Duration::from_millis(50);
/// The largest archive when decompressed.
const ARCHIVE_BYTES_MAX: u64 = 1 << 50;

/// The volumes and copies on this node.
pub struct LocalVolumes {
    /// This node's name.
    pub(crate) node: String,
    pub(crate) directories: TreeDirectories,
    pub(crate) spool: UploadSpool,
    pub(crate) agent: Agent,
    pub(crate) remove_named_volume: Box<RemoveNamedVolume>,
    peers: Option<Peers>,
    pub(crate) stop: CancellationToken,
    /// Wakes the task that deletes copies.
    has_removals: Notify,
    /// The claims for which a tree is incoming.
    busy: Mutex<HashSet<(ClaimName, IncomingTree)>>,
    /// The ways to the managers that sign requests to the backups, by the ID of each temporary
    /// access.
    pub(crate) signers: Counted<HashMap<String, Weak<RemoteSigner>>>,
    tickets: Counted<HashMap<String, Ticket>>,
    /// The pods that are paused for copies, by the id of the pause.
    paused: Counted<HashMap<String, PausedPods>>,
}

/// The permission of another node to read a tree.
struct Ticket {
    tree: TicketTree,
    user: SourceUser,
    reader: String,
    used: Instant,
}

#[derive(Clone)]
enum TicketTree {
    Open(FileTree),
    /// A ticket can outlive its copy, and an open directory would keep a replicated volume from
    /// being unmounted.
    Replicated(PathBuf),
}

/// The progress of a copy, which another task reports and may cancel.
#[derive(Default)]
pub(crate) struct TransferProgress {
    pub written: AtomicU64,
    /// The maximum number of bytes that have to be written; 0 until that is known.
    pub missing: AtomicU64,
    pub cancelled: AtomicBool,
}

/// Marks a claim as busy until it is dropped.
pub(crate) struct BusyClaim {
    volumes: Arc<LocalVolumes>,
    key: (ClaimName, IncomingTree),
}

impl Drop for BusyClaim {
    fn drop(&mut self) {
        self.volumes.busy.lock().remove(&self.key);
    }
}

impl LocalVolumes {
    pub fn new(
        node: String,
        data_dir: &Path,
        agent: Agent,
        remove_named_volume: Box<RemoveNamedVolume>,
        peers: Option<Peers>,
        stop: CancellationToken,
    ) -> Arc<Self> {
        let spool = UploadSpool::new(data_dir);
        if let Some(peers) = peers.clone() {
            agent.set_upload_source(Arc::new(Downloads {
                node: node.clone(),
                spool: spool.clone(),
                peers,
            }));
        }
        Arc::new(Self {
            node,
            spool,
            directories: TreeDirectories::new(data_dir),
            agent,
            remove_named_volume,
            peers,
            stop,
            has_removals: Notify::new(),
            busy: Mutex::default(),
            signers: Counted::default(),
            tickets: Counted::default(),
            paused: Counted::default(),
        })
    }

    /// Deletes removed copies, expired tickets, and interrupted transfers that were not continued.
    pub async fn clean_up(self: Arc<Self>) {
        let mut job = PeriodicJob::register("volume-cleanup");
        loop {
            self.tickets.lock().retain(|_, ticket| ticket.used.elapsed() < TICKET_LIFETIME);
            let volumes = Arc::clone(&self);
            let work = pontoon_blocking::spawn(move || {
                volumes.spool.remove_expired();
                let directories = &volumes.directories;
                directories.clean_up(|path| {
                    volumes.busy.lock().iter().any(|(claim, _)| directories.is_of(path, claim))
                });
            });
            // A panic was logged, and is not a reason to stop.
            drop(work.await);
            job.mark_idle();
            tokio::select! {
                () = self.has_removals.notified() => {}
                () = job.requested() => {}
                () = tokio::time::sleep(CLEANUP_INTERVAL) => {}
            }
        }
    }

    pub(crate) fn list(&self) -> io::Result<StoredVolumes> {
        Ok(StoredVolumes {
            free_bytes: self.directories.free_bytes()?,
            spare_bytes: self.directories.spare_bytes()?,
            copies: self.directories.list_copies(),
            volumes: self.directories.list_volumes(),
        })
    }

    /// Reserves the directory of an incoming tree.
    ///
    /// # Errors
    /// When another tree of the same claim is being received.
    pub(crate) fn begin(
        self: &Arc<Self>,
        claim: &ClaimName,
        incoming: IncomingTree,
    ) -> Result<BusyClaim, RpcError> {
        let key = (claim.clone(), incoming);
        if !self.busy.lock().insert(key.clone()) {
            return Err(RpcError::conflict(format!(
                "node {} is already copying the volume of {claim}; try again when that is done",
                self.node
            )));
        }
        Ok(BusyClaim { volumes: Arc::clone(self), key })
    }

    pub(crate) fn is_restoring(&self, claim: &ClaimName) -> bool {
        self.busy.lock().contains(&(claim.clone(), IncomingTree::Volume))
    }

    /// Issues a ticket for a tree.
    ///
    /// # Errors
    /// When the tree does not exist, or belongs to a volume whose application should be stopped,
    /// but uses the volume.
    pub(crate) fn issue_ticket(&self, request: &TicketRequest) -> io::Result<String> {
        if let StoredTree::Volume(data) = &request.tree
            && request.user == SourceUser::Stopped
        {
            self.check_unused(data)?;
        }
        let path = self.directories.path(&request.tree)?;
        let tree = match (FileTree::open(&path)?, &request.tree) {
            (_, StoredTree::Volume(data)) if data.is_replicated() => TicketTree::Replicated(path),
            (_, StoredTree::Deleted(_)) => TicketTree::Replicated(path),
            (tree, _) => TicketTree::Open(tree),
        };
        let ticket = Uuid::new_v4().simple().to_string();
        let (reader, used) = (request.reader.clone(), Instant::now());
        self.tickets
            .lock()
            .insert(ticket.clone(), Ticket { tree, user: request.user, reader, used });
        Ok(ticket)
    }

    pub(crate) fn revoke_ticket(&self, ticket: &str) {
        self.tickets.lock().remove(ticket);
    }

    /// The tree that this node may read with the ticket.
    pub(crate) fn redeem_ticket(&self, ticket: &str, reader: &str) -> Option<LocalSource> {
        let mut tickets = self.tickets.lock();
        let ticket = tickets.get_mut(ticket).filter(|ticket| ticket.reader == reader)?;
        ticket.used = Instant::now();
        let (tree, user) = (ticket.tree.clone(), ticket.user);
        drop(tickets);

        let tree = match tree {
            TicketTree::Open(tree) => tree,
            TicketTree::Replicated(path) => FileTree::open(&path).ok()?,
        };
        Some(LocalSource { tree, user })
    }

    /// Copies a tree from another node or from this one. Blocking.
    pub(crate) fn transfer(
        &self,
        request: &TransferRequest,
        progress: &TransferProgress,
        runtime: Handle,
    ) -> io::Result<CopyTotals> {
        let replica = request.volume.as_deref().map(|volume| self.directories.in_replica(volume));
        let directories = replica.transpose()?.unwrap_or_else(|| self.directories.clone());
        let partial = directories.prepare(&request.claim, request.incoming)?;
        partial.mark_incomplete()?;
        let mut basis = self.directories.basis(&request.claim, request.incoming)?;
        let mut source: Box<dyn TreeSource> = if request.source == self.node {
            let source = self.redeem_ticket(&request.ticket, &self.node);
            let source = source.ok_or_else(|| io::Error::other("the ticket is not valid"))?;
            let tree = source.tree.clone();
            basis =
                Some(BasisTree { tree, is_source: true, can_link: false, has_hard_links: false });
            Box::new(source)
        } else {
            let peers = self.peers.clone();
            let peers =
                peers.ok_or_else(|| io::Error::other("this node is not part of a cluster"))?;
            let (node, ticket) = (request.source.clone(), request.ticket.clone());
            Box::new(RemoteSource { peers, node, ticket, runtime })
        };
        // Open the tree before the first write: the kernel reports later disk errors to this
        // descriptor.
        let disk = File::open(&partial.tree)?;
        let (tree, scratch) = (&partial.tree, &partial.scratch);
        let job = CopyJob { tree, scratch, basis, is_quiesced: request.is_quiesced };
        // While an application is stopped, each second counts.
        if !request.is_quiesced {
            let missing = missing_bytes(&mut *source, &job)?;
            progress.missing.store(missing, Ordering::Relaxed);
            // A replicated volume has its space already.
            self.find_space(request.incoming, if request.volume.is_some() { 0 } else { missing })?;
        }
        let mut limit = Throttle::new(request.rate);
        let mut written = |bytes| self.account(request.incoming, bytes, progress, &mut limit);
        let totals = copy_tree(&mut *source, &job, &mut written)?;
        // Sync now, so that less has to be written while the application is stopped.
        if !request.is_quiesced {
            syncfs(&disk)?;
        }
        partial.mark_complete(&request.operation)?;
        Ok(totals)
    }

    /// Counts written bytes. Fails when the copy must end.
    fn account(
        &self,
        incoming: IncomingTree,
        bytes: u64,
        progress: &TransferProgress,
        limit: &mut Throttle,
    ) -> io::Result<()> {
        if progress.cancelled.load(Ordering::Relaxed) || self.stop.is_cancelled() {
            return Err(io::Error::other("the copy was cancelled"));
        }
        let before = progress.written.fetch_add(bytes, Ordering::Relaxed);
        if before / SPACE_CHECK_BYTES != (before + bytes) / SPACE_CHECK_BYTES {
            self.find_space(incoming, 0)?;
        }
        limit.wait(bytes);
        Ok(())
    }

    /// Deleted volumes give way to the data of a volume, but not to one more copy of it.
    fn find_space(&self, incoming: IncomingTree, needed: u64) -> io::Result<()> {
        match incoming {
            IncomingTree::Copy => self.check_space(needed),
            IncomingTree::Volume | IncomingTree::Replicated => self.make_room(needed),
        }
    }

    /// Fails unless the disk has this number of free bytes and the reserve, after freeing caches
    /// and old images.
    pub(crate) fn check_space(&self, needed: u64) -> io::Result<()> {
        self.directories.space_goal(needed, Urgency::Write)?.request();
        let free = self.directories.free_bytes()?;
        if free > needed {
            return Ok(());
        }
        Err(io::Error::new(
            io::ErrorKind::StorageFull,
            format!(
                "the copy needs {} on the disk of node {}, which has {} available for copies",
                format_size(needed),
                self.node,
                format_size(free)
            ),
        ))
    }

    /// Unpacks an archive, which may be compressed, as the incoming data of a volume. Blocking.
    pub(crate) fn unpack(
        &self,
        claim: &ClaimName,
        present: &VolumeData,
        operation: &str,
        archive: impl Read,
    ) -> io::Result<CopyTotals> {
        // The archive cannot be continued.
        let partial = self.directories.prepare_empty(claim, IncomingTree::Volume)?;
        let disk = File::open(&partial.tree)?;
        self.directories.inherit_root(present, &partial.tree)?;
        let archive = pontoon_image::decompress(archive, ARCHIVE_BYTES_MAX)?;
        let (progress, mut limit) = (TransferProgress::default(), Throttle::new(None));
        let mut written = |bytes| self.account(IncomingTree::Volume, bytes, &progress, &mut limit);
        let totals = unpack_volume(archive, &partial.tree, &partial.scratch, &mut written)?;
        syncfs(&disk)?;
        partial.mark_complete(operation)?;
        Ok(totals)
    }

    /// Pauses the pods that use a volume. They continue after the requested time, or with
    /// [`Self::resume`].
    ///
    /// # Errors
    /// When a pod cannot be paused.
    pub(crate) async fn pause(self: &Arc<Self>, request: PauseRequest) -> io::Result<String> {
        let volumes = std::iter::once(request.data).chain(request.others);
        let directories = volumes.map(|data| self.directories.path(&StoredTree::Volume(data)));
        let directories = directories.collect::<io::Result<_>>()?;
        let limit = Duration::from_secs(request.seconds);
        let paused = self.agent.pause_users(directories, limit).await?;

        let id = Uuid::new_v4().simple().to_string();
        self.keep_paused(id.clone(), paused, limit);
        Ok(id)
    }

    /// Keeps pods paused until the limit, or until a manager ends the pause with this id.
    pub fn keep_paused(self: &Arc<Self>, pause: String, paused: PausedPods, limit: Duration) {
        // If the application is not running, the copy can take its time.
        let limit = if paused.is_empty() { TICKET_LIFETIME } else { limit };
        self.paused.lock().insert(pause.clone(), paused);
        let volumes = Arc::clone(self);
        let resuming = async move {
            volumes.stop.run_until_cancelled(tokio::time::sleep(limit)).await;
            volumes.resume(&pause);
        };
        tokio::spawn(resuming.boxed());
    }

    /// Ends a pause. Returns false if the pause had ended before, or the volume was used during the
    /// pause.
    pub(crate) fn resume(&self, pause: &str) -> bool {
        // Drop the pods after the lock is released: resuming them can take time.
        let paused = self.paused.lock().remove(pause);
        paused.is_some_and(|paused| paused.is_complete())
    }

    /// Turns former data of a volume into a copy. Blocking.
    pub(crate) fn retire(&self, data: &VolumeData, copy: &VolumeCopy) -> io::Result<()> {
        if is_record_name(&data.volume) {
            self.wait_for_release(data)?;
        }
        self.check_unused(data)?;
        self.directories.retire(data, copy)
    }

    /// Waits for the engine, which takes former data out of one of Docker's volumes when it sees the
    /// new path. Blocking.
    fn wait_for_release(&self, data: &VolumeData) -> io::Result<()> {
        let started = Instant::now();
        while self.directories.is_named_volume(data) && started.elapsed() < RELEASE_TIMEOUT {
            std::thread::sleep(RELEASE_INTERVAL);
        }

        // The link is gone a moment before the directory is there, unless the data was lost.
        let (path, unlinked) =
            (self.directories.path(&StoredTree::Volume(data.clone()))?, Instant::now());
        while !path.is_dir() && unlinked.elapsed() < RENAME_TIMEOUT {
            std::thread::sleep(RELEASE_INTERVAL);
        }
        Ok(())
    }

    /// Fails if a container uses the volume.
    fn check_unused(&self, data: &VolumeData) -> io::Result<()> {
        match self.agent.uses(&self.directories.path(&StoredTree::Volume(data.clone()))?)? {
            true => Err(io::Error::other("a pod still uses the volume; try again when it is gone")),
            false => Ok(()),
        }
    }

    /// Removes a copy. Its files are deleted in the background, which can take minutes.
    pub(crate) fn remove(&self, request: &RemoveRequest) -> io::Result<()> {
        self.directories.forget(&request.claim, &request.copy)?;
        self.has_removals.notify_one();
        Ok(())
    }
}
