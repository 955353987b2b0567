//! Finds the volumes into which a hook has written. They are at rest, and so can be saved even if
//! no pause is long enough for the others.

use std::fs;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

/// How far the clock of file systems can lag.
const CLOCK_TICK: Duration = Duration::from_millis(20);
/// A volume with more entries is not taken for a hook's output.
const ENTRIES_MAX: usize = 100_000;

/// Whether the last change in a directory was made while the hooks ran. Blocking.
pub(super) fn is_in(directory: &Path, hooks_ran: &Range<SystemTime>) -> bool {
    last_change(directory)
        .is_some_and(|changed| hooks_ran.start <= changed + CLOCK_TICK && changed <= hooks_ran.end)
}

/// `None` if the directory is too large, or an entry vanishes meanwhile.
fn last_change(directory: &Path) -> Option<SystemTime> {
    let (mut waiting, mut count, mut last) = (vec![directory.to_owned()], 0, (0, 0));
    while let Some(directory) = waiting.pop() {
        for entry in fs::read_dir(directory).ok()? {
            count += 1;
            let entry = entry.ok().filter(|_| count <= ENTRIES_MAX)?;
            let about = entry.metadata().ok()?;
            last = last.max((about.ctime(), about.ctime_nsec()));
            waiting.extend(about.is_dir().then(|| entry.path()));
        }
    }
    let since_epoch = Duration::new(last.0.try_into().ok()?, last.1.try_into().ok()?);
    SystemTime::UNIX_EPOCH.checked_add(since_epoch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_that_is_idle_or_still_written_is_no_output() {
        let volume = tempfile::tempdir().unwrap();
        fs::write(volume.path().join("all.sql"), "rows").unwrap();
        let (now, hour) = (SystemTime::now(), Duration::from_hours(1));

        assert!(is_in(volume.path(), &(now - hour..now + hour)));
        assert!(!is_in(volume.path(), &(now + hour..now + 2 * hour)));
        assert!(!is_in(volume.path(), &(now - 2 * hour..now - hour)));
    }
}
