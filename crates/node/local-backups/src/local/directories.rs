//! Measures host directories for the leader, which asks twice a minute. Listing a directory can
//! take longer than the leader waits, so the node remembers its results.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pontoon_data_wire::backup::directories::{Content, Directories, DirectoryFacts};

use super::LocalBackups;

/// How long a request waits for new results. The measuring continues afterward.
const WAIT: Duration = Duration::from_secs(2);
/// A result that took less time than this is never reused.
const CHEAP: Duration = Duration::from_millis(10);
/// Any other result is reused for this many times as long as it took, up to the maximum.
const REUSE_FACTOR: u32 = 1000;
const REUSE_MAX: Duration = Duration::from_hours(1);

#[derive(Default)]
pub(super) struct Measurements {
    known: Mutex<BTreeMap<String, Measurement>>,
    /// A disk that doesn't respond then blocks only one thread.
    turn: Arc<tokio::sync::Mutex<()>>,
}

struct Measurement {
    facts: DirectoryFacts,
    expires: Instant,
}

impl LocalBackups {
    /// Leaves out the paths whose first measurement isn't finished.
    pub(super) async fn directories(self: &Arc<Self>, paths: BTreeSet<String>) -> Directories {
        let wanted = paths.clone();
        let measuring = async {
            let turn = Arc::clone(&self.measurements.turn).lock_owned().await;
            let measure = move |this: &Self| {
                let _turn = turn;
                wanted.into_iter().for_each(|path| this.measure(path));
                Ok(())
            };
            self.block("measure the host directories", measure).await
        };
        drop(tokio::time::timeout(WAIT, measuring).await);

        let mut known = self.measurements.known.lock();
        known.retain(|path, _| paths.contains(path));
        known.iter().map(|(path, known)| (path.clone(), known.facts.clone())).collect()
    }

    /// Blocking.
    fn measure(&self, path: String) {
        let known = &self.measurements.known;
        let began = Instant::now();
        if known.lock().get(&path).is_some_and(|known| began < known.expires) {
            return;
        }

        let facts = DirectoryFacts::read(&path, &self.data_dir);
        let reuse = match began.elapsed() {
            // Looking at a share keeps it mounted, and its server awake.
            _ if facts.content == Content::Share => REUSE_MAX,
            took if took < CHEAP => Duration::ZERO,
            took => (took * REUSE_FACTOR).min(REUSE_MAX),
        };
        known.lock().insert(path, Measurement { facts, expires: Instant::now() + reuse });
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use pontoon_data_wire::backup::directories::{DirectorySize, GROWTH_LIMIT, Scan};

    use super::*;

    #[test]
    fn a_path_is_described_without_following_the_links_inside_it() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        let content =
            |name| DirectoryFacts::read(at(name).to_str().unwrap(), &at("own/data")).content;
        for directory in ["photos/2026", "films", "own/data"] {
            fs::create_dir_all(at(directory)).unwrap();
        }
        fs::write(at("photos/2026/barge"), "barge").unwrap();
        symlink("../films", at("photos/link")).unwrap();
        fs::File::create(at("films/long")).unwrap().set_len(GROWTH_LIMIT.bytes + 1).unwrap();

        assert_eq!(content("photos"), Content::Directory(DirectorySize { bytes: 13, entries: 3 }));
        assert!(
            matches!(content("photos/link"), Content::Directory(it) if it.exceeds(GROWTH_LIMIT))
        );
        assert_eq!(content("films/long"), Content::File);
        assert_eq!(content("gone"), Content::Missing);
        assert!(matches!(content("own"), Content::Unfit(why) if why.contains("data directory")));

        assert!(Scan::of(&at("photos")).last_change > Some(0));
        assert_eq!(Scan::of(&at("films")).last_change, None);
    }
}
