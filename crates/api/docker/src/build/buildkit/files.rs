//! Receives a directory from a session. The client lists it, this node asks for the files that it
//! lacks by their position in the list, and the client sends those.

use std::sync::Arc;
use std::time::SystemTime;

use pontoon_builder::{
    BuildContext, BuildError, BuildResult, Builder, ContextEntry, ContextListing, StepReporter,
};
use pontoon_grpc::client::GrpcStream;
use pontoon_grpc::frame;
use pontoon_tree::{EntryKind, TreeEntry};

use super::messages::{FileStat, Packet, Timestamp};
use super::session::{Session, client_error};

/// The kinds of packets.
const STAT: i32 = 0;
const REQUEST: i32 = 1;
const DATA: i32 = 2;
const END: i32 = 3;
const ERROR: i32 = 4;
const NANOSECONDS: i64 = 1_000_000_000;

/// Which files of which directory are wanted.
pub(super) struct Transfer<'a> {
    pub directory: &'a str,
    /// Patterns; all paths if there is none.
    pub paths: &'a [String],
    pub excluded: &'a [String],
    /// Tells the transfers from one directory apart, each of which keeps its own files.
    pub purpose: &'a str,
    /// The step that shows the progress. Without one, the files are few, and are all sent again:
    /// a Dockerfile may have changed although its size and time have not.
    pub step: Option<&'a StepReporter>,
}

impl Transfer<'_> {
    pub(super) async fn receive(
        &self,
        builder: &Builder,
        session: &Session,
    ) -> BuildResult<Arc<BuildContext>> {
        let lists = [
            ("dir-name", &[self.directory.to_owned()][..]),
            ("followpaths", self.paths),
            ("exclude-patterns", self.excluded),
        ];
        let mut stream = session.listen("/moby.filesync.v1.FileSync/DiffCopy", &lists).await?;
        let (listing, ids) = self.list(&mut stream).await?;

        let key = ["docker", &session.shared_key, self.directory, self.purpose];
        let description = format!(
            "files of {} in {}",
            self.directory,
            session.shared_key.split(':').next().unwrap_or_default()
        );
        let mut update = builder.update_context(&key, description, listing).await?;

        let (sender, needed) = (stream.sender(), std::mem::take(&mut update.needed));
        let send = async |kind, id| {
            sender
                .send(frame(&Packet { kind, id, ..Packet::default() }))
                .await
                .map_err(BuildError::new)
        };
        let requesting = async {
            for position in needed {
                send(REQUEST, ids[position as usize]).await?;
            }
            Ok(())
        };
        let receiving = async {
            while !update.is_complete() {
                let Packet { id, data, .. } = next(&mut stream, DATA).await?;
                let position = ids
                    .binary_search(&id)
                    .map_or(u32::MAX, |at| u32::try_from(at).unwrap_or(u32::MAX));
                update.write(position, data, self.step).await?;
            }
            BuildResult::Ok(())
        };
        tokio::try_join!(requesting, receiving)?;

        send(END, 0).await?;
        next(&mut stream, END).await?;
        update.finish(self.step).await
    }

    /// The entries, and the ID by which the client knows each of them.
    async fn list(&self, stream: &mut GrpcStream) -> BuildResult<(ContextListing, Vec<u32>)> {
        let (mut listing, mut ids) = (ContextListing::default(), Vec::new());
        for id in 0..u32::MAX {
            let Some(mut stat) = next(stream, STAT).await?.stat else { break };
            if self.step.is_none() {
                let Timestamp { seconds, nanos } = SystemTime::now().into();
                stat.modified = seconds * NANOSECONDS + i64::from(nanos);
            }

            if let Some(entry) = entry_of(stat) {
                listing.push(entry)?;
                ids.push(id);
            }
        }
        Ok((listing, ids))
    }
}

async fn next(stream: &mut GrpcStream, kind: i32) -> BuildResult<Packet> {
    match stream.receive::<Packet>().await.map_err(client_error)? {
        Some(packet) if packet.kind == kind => Ok(packet),
        Some(Packet { kind: ERROR, data, .. }) => Err(BuildError::new(format!(
            "the client cannot read its files: {}",
            String::from_utf8_lossy(&data)
        ))),
        _ => Err(BuildError::new("the client has broken off the transfer of its files")),
    }
}

/// `None` for a device, which no image gets.
fn entry_of(stat: FileStat) -> Option<ContextEntry> {
    let FileStat { path, mode: bits, size, modified, link, xattrs } = stat;
    let has = |bit: u32| bits & (1 << bit) != 0;
    let (kind, first_link) = match () {
        () if has(31) => (EntryKind::Directory, None),
        () if has(27) => (EntryKind::Symlink { target: link }, None),
        () if has(26) => return None,
        () if has(25) => (EntryKind::Fifo, None),
        () => (
            EntryKind::File { size: size.unsigned_abs() },
            Some(link).filter(|link| !link.is_empty()),
        ),
    };

    let special =
        [(23, 0o4000), (22, 0o2000), (20, 0o1000)].into_iter().filter(|(bit, _)| has(*bit));
    let mode = special.fold(bits & 0o777, |mode, (_, bit)| mode | bit);
    let mtime = (
        modified.div_euclid(NANOSECONDS),
        u32::try_from(modified.rem_euclid(NANOSECONDS)).unwrap_or(0),
    );
    // Others are labels of the client's system.
    let portable = xattrs
        .into_iter()
        .filter(|(name, _)| name.starts_with("user.") || name == "security.capability");
    let xattrs = portable.map(|(name, value)| (name.into_bytes(), value)).collect();

    let entry = TreeEntry {
        path,
        kind,
        mode,
        uid: 0,
        gid: 0,
        mtime,
        xattrs,
        linked_inode: None,
        allocated: 0,
    };
    Some(ContextEntry { entry, first_link })
}
