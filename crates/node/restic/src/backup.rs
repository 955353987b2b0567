//! Makes a snapshot. The crate's README describes the passes.

mod growing;
mod passes;
mod spool;
mod streamed;
mod walk;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use parking_lot::Mutex;
use rustic_core::Id;
use rustic_core::repofile::{SnapshotFile, SnapshotSummary};

pub(crate) use self::growing::count_extensions;
use self::passes::Passes;
use self::spool::{List, Spool};
use self::walk::Root;
use crate::blobs::Blobs;
use crate::chunker::Chunker;
use crate::entry::{Entry, check_path, is_name};
use crate::error::{Error, Reason, Result};
use crate::lock::{Access, Lock};
use crate::packer::Packer;
use crate::parallel::workers;
use crate::requests::{Backup, Source};
use crate::results::{Phase, Saved};
use crate::session::{Damage, Session};
use crate::snapshots;
use crate::store::Kind;
use crate::trees::{Listing, TreeBuilder};

const PAUSES_MAX: usize = 3;
/// A pause that needs so many times its limit is not repeated.
const HOPELESS_FACTOR: u32 = 3;
/// After a live pass that took longer and uploaded more, another one catches up before the pause.
const LONG_PASS: Duration = Duration::from_mins(1);
const LONG_PASS_BYTES: u64 = 64 << 20;
const CATCH_UPS_MAX: usize = 2;

/// What the passes have found.
struct Tally {
    tree: Id,
    moment: Timestamp,
    files: u64,
    /// For each source, in the order of their paths.
    bytes: Vec<u64>,
    streamed_bytes: u64,
    paused: Duration,
}

/// Refuses a request that cannot work, before anything is opened.
pub(crate) fn validate(backup: &Backup, pauses: bool) -> Result<()> {
    let invalid = |message: &str| Err(Error::new(Reason::Invalid, message));
    backup.sources.iter().try_for_each(|source| check_path(&source.path))?;
    let sources = sorted_sources(backup);
    if sources.first().is_none_or(|source| source.path == "/") {
        return invalid("a backup needs a source, with a path other than /");
    }
    if sources.windows(2).any(|pair| Path::new(&pair[1].path).starts_with(&pair[0].path)) {
        return invalid("the path of one source of the backup lies within that of another");
    }
    if let Some(path) = &backup.stream {
        check_path(path)?;
        let first = Path::new(&sources[0].path);
        if pauses || first <= Path::new(path) || first.starts_with(path) {
            return invalid("a stream takes no pause, and its path must sort before the sources'");
        }
    }
    if let Some(growing) = &backup.growing {
        let has_names = growing.files.iter().all(|file| is_name(file.name.as_bytes()));
        if pauses || backup.stream.is_some() || sources.len() > 1 || !has_names {
            return invalid(
                "growing files need plain names and one source, and no pause or stream",
            );
        }
    }
    if backup.tags.iter().any(|tag| tag.is_empty() || tag.contains(',')) {
        return invalid("a tag of the backup is empty, or has a comma");
    }
    if pauses && backup.spool.is_none() {
        return invalid("a backup with a pause needs a directory for its spool");
    }
    Ok(())
}

fn sorted_sources(backup: &Backup) -> Vec<&Source> {
    let mut sources: Vec<&Source> = backup.sources.iter().collect();
    sources.sort_by(|one, other| one.path.split('/').cmp(other.path.split('/')));
    sources
}

pub(crate) fn run(session: &Arc<Session>, backup: &Backup, pauses: bool) -> Result<Saved> {
    let (started, settle_time) = (Timestamp::now(), session.store.settings.settle_time);
    let sources = sorted_sources(backup).into_iter().enumerate();
    let roots = sources.map(|(number, source)| Root::open(source, number, settle_time));
    let roots = roots.collect::<Result<Vec<_>>>()?;

    let lock = Lock::acquire(session, Access::Shared)?;
    let mut snapshot = new_snapshot(backup);
    let parent = find_parent(session, backup, &snapshot)?;
    let blobs = Blobs::load(session)?;

    let packer = Packer::new(session, &lock.fence, &blobs.index);
    let passes = Passes {
        session,
        packer: &packer,
        roots: &roots,
        chunker: Chunker::new(session.config.poly().map_err(Error::crashed)?),
        threads: workers(),
        helpers: Mutex::new(()),
        read_bytes: 0.into(),
    };
    let mut earlier = parent.iter().flat_map(|parent| entries_of(&blobs, parent, &roots));
    session.meter.begin(Phase::Saving, None);
    let tally = match backup.spool.as_deref().filter(|_| pauses) {
        Some(spool) => save_one_moment(&passes, &mut earlier, spool, backup.pause_limit),
        None => {
            save_trees(&passes, started, backup.stream.as_deref(), |sink| match &backup.growing {
                Some(files) => growing::save(&passes, &blobs, parent.as_ref(), files, sink),
                None => passes.save_live(&mut earlier, sink),
            })
        }
    };
    let tally = tally.and_then(|tally| packer.finish().map(|()| tally)).inspect_err(|error| {
        if error.reason == Reason::Full {
            packer.give_room_back();
        }
    })?;

    snapshot.time = backup.time.unwrap_or(tally.moment).to_zoned(TimeZone::UTC);
    snapshot.tree = tally.tree.into();
    snapshot.parent = parent.as_ref().map(|parent| parent.id);
    snapshot.summary = Some(summary(&tally, started, packer.added_bytes()));
    let (id, content) = session.encode(&snapshot)?;
    blobs.index.check_current(session)?;
    lock.fence.publish(Kind::Snapshot, id, &content)?;
    snapshot.id = id.into();

    let bytes_of = |source: &Source| {
        let sizes = roots.iter().zip(&tally.bytes);
        sizes.filter(|(root, _)| root.source == *source).map(|(_, bytes)| bytes).sum()
    };
    Ok(Saved {
        snapshot: snapshots::describe(&snapshot),
        source_bytes: backup.sources.iter().map(bytes_of).collect(),
        read: passes.read_bytes.load(Ordering::Relaxed),
        paused: tally.paused,
    })
}

fn find_parent(
    session: &Session,
    backup: &Backup,
    snapshot: &SnapshotFile,
) -> Result<Option<SnapshotFile>> {
    if let Some(growing) = &backup.growing {
        return growing.parent.as_ref().map(|id| snapshots::find(session, id)).transpose();
    }
    let mut all = snapshots::load(session, Damage::Skip)?.into_iter();
    Ok(all.rfind(|other| other.hostname == snapshot.hostname && other.paths == snapshot.paths))
}

fn new_snapshot(backup: &Backup) -> SnapshotFile {
    let mut snapshot = SnapshotFile {
        hostname: backup.host.clone(),
        username: "pontoon".to_owned(),
        program_version: concat!("pontoon ", env!("CARGO_PKG_VERSION")).to_owned(),
        ..SnapshotFile::default()
    };
    backup.tags.iter().for_each(|tag| snapshot.tags.add(tag.clone()));
    backup.sources.iter().for_each(|source| snapshot.paths.add(source.path.clone()));
    backup.stream.iter().for_each(|path| snapshot.paths.add(path.clone()));
    snapshot
}

fn summary(tally: &Tally, started: Timestamp, added_bytes: u64) -> SnapshotSummary {
    let mut summary = SnapshotSummary::default();
    summary.backup_start = started.to_zoned(TimeZone::UTC);
    summary.total_files_processed = tally.files;
    summary.total_bytes_processed = tally.bytes.iter().sum::<u64>() + tally.streamed_bytes;
    summary.data_added_packed = added_bytes;
    summary
}

/// The entries of the parent snapshot, as far as they are intact. Other files are read again.
fn entries_of<'a>(
    blobs: &'a Blobs<'a>,
    parent: &'a SnapshotFile,
    roots: &'a [Root],
) -> impl Iterator<Item = Result<Entry>> + 'a {
    let time = parent.time.timestamp();
    let started = parent.summary.as_ref().map_or(time, |it| it.backup_start.timestamp().min(time));
    let settle_time = blobs.session.store.settings.settle_time;

    let listing = move |(source, root): (usize, &Root)| {
        let (entries, failure) = match Listing::new(blobs, *parent.tree, time, &root.source.path) {
            Ok(entries) => (Some(entries), None),
            Err(error) => (None, Some(Err(error))),
        };
        entries.into_iter().flatten().chain(failure).filter_map(move |entry| match entry {
            Ok(entry) => {
                let is_settled = entry.was_quiet_at(started, settle_time);
                Some(Ok(Entry { source, is_settled, ..entry }))
            }
            Err(error) if matches!(error.reason, Reason::Damaged | Reason::NotFound) => None,
            Err(error) => Some(Err(error)),
        })
    };
    roots.iter().enumerate().flat_map(listing)
}

/// Saves the trees of the stream, if it has a path, and of the entries that `pass` produces.
fn save_trees(
    passes: &Passes<'_>,
    moment: Timestamp,
    stream: Option<&str>,
    pass: impl FnOnce(&mut dyn FnMut(Entry) -> Result<()>) -> Result<()>,
) -> Result<Tally> {
    let mut trees = TreeBuilder::new(passes.packer, moment);
    let (mut files, mut bytes) = (0, vec![0; passes.roots.len()]);
    let mut streamed_bytes = 0;
    if let Some(path) = stream {
        let file = streamed::save(passes, moment)?;
        (files, streamed_bytes) = (1, file.file_size().unwrap_or(0));
        trees.add(path, &file)?;
    }

    pass(&mut |entry| {
        files += u64::from(!entry.is_directory());
        bytes[entry.source] += entry.file_size().unwrap_or(0);
        trees.add(&passes.roots[entry.source].source.path, &entry)
    })?;
    Ok(Tally {
        tree: trees.finish()?,
        moment,
        files,
        bytes,
        streamed_bytes,
        paused: Duration::ZERO,
    })
}

fn save_one_moment(
    passes: &Passes<'_>,
    parent: &mut dyn Iterator<Item = Result<Entry>>,
    directory: &Path,
    limit: Option<Duration>,
) -> Result<Tally> {
    let meter = &passes.session.meter;
    let mut saved = save_ahead(passes, parent, directory)?;
    let mut longest = Duration::ZERO;
    for attempt in 0..PAUSES_MAX {
        if attempt > 0 {
            meter.begin(Phase::Saving, None);
            saved = save_ahead(passes, &mut saved.entries()?, directory)?;
        }
        let (spool, mut captured) = (Spool::new(directory)?, List::new(directory)?);
        let mut earlier = saved.entries()?;

        meter.begin(Phase::Spooling, None);
        let began = Instant::now();
        meter.caller.pause()?;
        let (moment, mut total) = (Timestamp::now(), 0);
        let result = passes.capture(&mut earlier, &spool, &mut |entry| {
            total += entry.file_size().unwrap_or(0);
            captured.push(&entry)
        });
        // A capture goes on when its pause has run out, and so shows how long a pause it needs.
        let has_held = meter.caller.resume();
        longest = longest.max(began.elapsed());
        result?;

        if has_held? && !spool.is_spoilt() {
            meter.begin(Phase::Saving, Some(total));
            let mut list = captured.entries()?;
            let tally = save_trees(passes, moment, None, |sink| {
                passes.save_spooled(&mut list, &spool, sink)
            });
            return Ok(Tally { paused: longest, ..tally? });
        }
        if limit.is_some_and(|limit| longest > limit * HOPELESS_FACTOR) {
            break;
        }
    }

    let message = format!(
        "no pause lasted until the changed files were read, which needs a \
         pause of {} s; allow that, or back up when less is written",
        longest.as_secs() + 1
    );
    Err(Error::new(Reason::NotPaused, message))
}

/// Saves the sources while they are in use, so that little is left for the pause.
fn save_ahead<'a>(
    passes: &Passes<'_>,
    earlier: &mut dyn Iterator<Item = Result<Entry>>,
    directory: &'a Path,
) -> Result<List<'a>> {
    let pass = |earlier: &mut dyn Iterator<Item = Result<Entry>>| -> Result<(List<'a>, bool)> {
        let (began, added_before) = (Instant::now(), passes.packer.added_bytes());
        let mut list = List::new(directory)?;
        passes.save_live(earlier, &mut |entry| list.push(&entry))?;
        let added = passes.packer.added_bytes() - added_before;
        Ok((list, began.elapsed() > LONG_PASS && added > LONG_PASS_BYTES))
    };

    let (mut list, mut was_long) = pass(earlier)?;
    for _ in 0..CATCH_UPS_MAX {
        if was_long {
            passes.session.meter.begin(Phase::Saving, None);
            (list, was_long) = pass(&mut list.entries()?)?;
        }
    }
    Ok(list)
}
