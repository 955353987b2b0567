//! Reads the WAL files in a database's volume, which belong to the tenant. Blocking.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use data_encoding::HEXLOWER;
use pontoon_data_wire::backup::archive::{Continuation, History, Segments, WalMark, WalSpan};
use pontoon_data_wire::wal_archive::Lsn;
use pontoon_tree::{Confinement, open_handle, open_in};
use rustix::fs::OFlags;
use sha2::{Digest, Sha256};

const DIGEST_BYTES: usize = 16;
const READ_BYTES: usize = 128 << 10;
/// Enough for 20,000 timelines.
const HISTORY_BYTES_MAX: u64 = 1 << 20;

/// The `pg_wal` of a server.
pub(crate) struct WalFiles<'w> {
    pub volume: &'w Path,
    pub segments: &'w Segments,
}

impl WalFiles<'_> {
    /// Hashes the name of the last segment before `end`, and its bytes up to there. Each WAL record
    /// has a checksum and most have timestamps, so another history has another digest. `None` if the
    /// volume doesn't have those bytes.
    pub(crate) fn digest(&self, end: Lsn) -> io::Result<Option<String>> {
        let Some(last) = self.segments.last_before(end) else { return Ok(None) };
        self.hash(&last.name, &last.name, last.length)
    }

    /// Finds the first mark up to which this server has the same WAL, and after which it has all
    /// of it up to `flushed`.
    pub(crate) fn continuation(
        &self,
        marks: &[WalMark],
        flushed: Lsn,
    ) -> io::Result<Option<Continuation>> {
        if marks.is_empty() {
            return Ok(None);
        }
        let Some(history) = self.history()? else { return Ok(None) };
        for (index, mark) in marks.iter().enumerate() {
            let segments = self.segments.clone();
            let span = WalSpan { segments, from: mark.lsn, to: flushed, history: history.clone() };
            if self.continues(mark, &span)? {
                return Ok(Some(Continuation { mark: index, history }));
            }
        }
        Ok(None)
    }

    fn continues(&self, mark: &WalMark, span: &WalSpan) -> io::Result<bool> {
        let archived = self.segments.on_timeline(mark.timeline).last_before(mark.lsn);
        let Some((archived, files)) = archived.zip(span.files()) else { return Ok(false) };
        // The first segment of a timeline begins with a copy of its parent's last one.
        let digest = self.hash(&archived.name, &files[0].name, archived.length)?;
        if digest.as_ref() != Some(&mark.digest) {
            return Ok(false);
        }
        for wanted in &files {
            let Some(file) = self.open(&wanted.name)? else { return Ok(false) };
            if file.metadata()?.len() < wanted.length {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// `None` if the file is missing or invalid. The first timeline has none.
    fn history(&self) -> io::Result<Option<History>> {
        if self.segments.timeline == 1 {
            return Ok(Some(History::default()));
        }
        let Some(file) = self.open(&self.segments.history_name())? else { return Ok(None) };
        let mut bytes = Vec::new();
        let mut unread = file.take(HISTORY_BYTES_MAX);
        unread.read_to_end(&mut bytes)?;
        Ok(History::parse(&bytes).filter(|_| unread.limit() > 0))
    }

    fn hash(&self, prefix: &str, name: &str, length: u64) -> io::Result<Option<String>> {
        let Some(file) = self.open(name)? else { return Ok(None) };
        let mut hasher = Sha256::new_with_prefix(prefix);
        let mut unread = file.take(length);
        let mut buffer = vec![0; READ_BYTES];
        while let count @ 1.. = unread.read(&mut buffer)? {
            hasher.update(&buffer[..count]);
        }
        Ok((unread.limit() == 0).then(|| HEXLOWER.encode(&hasher.finalize()[..DIGEST_BYTES])))
    }

    /// `None` unless it's a regular file.
    fn open(&self, name: &str) -> io::Result<Option<File>> {
        let path = Path::new(&self.segments.directory).join(name);
        let flags = OFlags::PATH | OFlags::NOFOLLOW;
        let volume = File::open(self.volume)?;
        let handle = match open_in(volume, path.as_path(), flags, Confinement::Strict) {
            Err(rustix::io::Errno::NOENT) => return Ok(None),
            opened => opened?,
        };
        open_handle(&handle, OFlags::RDONLY | OFlags::NONBLOCK)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn segments(timeline: u32) -> Segments {
        Segments { directory: "pg_wal".to_owned(), timeline, bytes: MIB }
    }

    /// Writes a segment that begins with `content`.
    fn write(volume: &Path, timeline: u32, number: u64, content: &str) {
        fs::create_dir_all(volume.join("pg_wal")).unwrap();
        let mut bytes = content.as_bytes().to_vec();
        bytes.resize(1 << 20, 0);
        fs::write(volume.join(format!("pg_wal/{timeline:08X}{number:016X}")), bytes).unwrap();
    }

    #[test]
    fn a_digest_covers_the_timeline_and_only_the_flushed_bytes() {
        let volume = tempfile::tempdir().unwrap();
        fs::create_dir(volume.path().join("pg_wal")).unwrap();
        let of = |timeline: u32, content: &str| {
            let name = format!("pg_wal/{timeline:08X}0000000000000001");
            fs::write(volume.path().join(name), content).unwrap();
            let files = WalFiles { volume: volume.path(), segments: &segments(timeline) };
            files.digest(Lsn(MIB + 6)).unwrap()
        };

        let original = of(1, "commit").unwrap();
        assert_eq!(of(1, "commit, and recycled").unwrap(), original);
        assert_ne!(of(1, "COMMIT").unwrap(), original);
        assert_ne!(of(2, "commit").unwrap(), original);
        assert_eq!(of(1, "comm"), None);
    }

    #[test]
    fn a_promoted_server_continues_from_the_last_mark_before_its_fork() {
        let old = tempfile::tempdir().unwrap();
        write(old.path(), 1, 1, "shared, and lost");
        let marks = [16, 6].map(|length| {
            let lsn = Lsn(MIB + length);
            let digest = WalFiles { volume: old.path(), segments: &segments(1) }.digest(lsn);
            WalMark { timeline: 1, lsn, digest: digest.unwrap().unwrap() }
        });

        let new = tempfile::tempdir().unwrap();
        write(new.path(), 2, 1, "shared, but new");
        let files = WalFiles { volume: new.path(), segments: &segments(2) };
        let found = |flushed| files.continuation(&marks, Lsn(flushed)).unwrap().map(|it| it.mark);
        assert_eq!(found(MIB + 20), None, "without the history file");

        fs::write(new.path().join("pg_wal/00000002.history"), "1\t0/100008\treason\n").unwrap();
        assert_eq!(found(MIB + 20), Some(1));
        assert_eq!(found(2 * MIB + 20), None, "a later segment is missing");
    }
}
