//! The user and group IDs that exist for this process. In a user namespace, such as an unprivileged
//! LXC container, that is usually 0 to 65535. The kernel rejects any other ID with nothing more than
//! "Invalid argument", so callers check IDs here first.

use std::ops::RangeInclusive;
use std::sync::LazyLock;
use std::{fmt, fs, io};

/// A process never changes its user namespace here, and a namespace's maps are written only once.
static CURRENT: LazyLock<IdMaps> = LazyLock::new(|| {
    let read = |path| IdMap::parse(&fs::read_to_string(path).unwrap_or_default());
    IdMaps { users: read("/proc/self/uid_map"), groups: read("/proc/self/gid_map") }
});

/// The ID `u32::MAX` is not valid anywhere. For `chown`, it means "don't change".
const ALL_IDS: RangeInclusive<u32> = 0..=u32::MAX - 1;

/// Whether this process is in a user namespace.
#[must_use]
pub fn in_user_namespace() -> bool {
    CURRENT.users.0 != [ALL_IDS]
}

/// The highest group ID up to which all groups exist, starting from 0.
#[must_use]
pub fn last_group() -> u32 {
    CURRENT.groups.0.first().map_or(0, |range| *range.end())
}

/// Checks that a process can run as this user and group, and that files can belong to them.
///
/// # Errors
/// When one of them is not mapped into this process's user namespace.
pub fn check_ids(user: Option<u32>, group: Option<u32>) -> Result<(), UnmappedId> {
    CURRENT.users.check("user", user)?;
    CURRENT.groups.check("group", group)
}

struct IdMaps {
    users: IdMap,
    groups: IdMap,
}

/// Sorted ranges of IDs, with a gap between each range and the next.
#[derive(Clone, Debug, PartialEq, Eq)]
struct IdMap(Vec<RangeInclusive<u32>>);

impl IdMap {
    /// Each line has the first ID inside, the first ID outside, and a count. A kernel without user
    /// namespaces has no map, and all IDs exist there.
    fn parse(text: &str) -> Self {
        let parse_line = |line: &str| {
            let mut numbers = line.split_whitespace().map(str::parse::<u32>);
            let first = numbers.next()?.ok()?;
            let count = numbers.nth(1)?.ok()?;
            Some(first..=first.checked_add(count.checked_sub(1)?)?)
        };
        let mut lines: Vec<_> = text.lines().filter_map(parse_line).collect();
        lines.sort_by_key(|range| *range.start());

        let mut ranges: Vec<RangeInclusive<u32>> = Vec::new();
        for range in lines {
            match ranges.last_mut() {
                Some(last) if last.end().checked_add(1) == Some(*range.start()) => {
                    *last = *last.start()..=*range.end();
                }
                _ => ranges.push(range),
            }
        }
        if ranges.is_empty() {
            ranges.push(ALL_IDS);
        }
        Self(ranges)
    }

    fn check(&self, kind: &'static str, id: Option<u32>) -> Result<(), UnmappedId> {
        let is_unmapped =
            |id: &u32| ALL_IDS.contains(id) && !self.0.iter().any(|range| range.contains(id));
        match id.filter(is_unmapped) {
            Some(id) => Err(UnmappedId { kind, id, map: self.clone() }),
            None => Ok(()),
        }
    }
}

/// A user or group ID that doesn't exist in this process's user namespace.
#[derive(Debug)]
pub struct UnmappedId {
    kind: &'static str,
    id: u32,
    map: IdMap,
}

impl fmt::Display for UnmappedId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, id, map } = self;
        let ranges: Vec<String> =
            map.0.iter().map(|range| format!("{}-{}", range.start(), range.end())).collect();
        write!(
            f,
            "{kind} ID {id} is not available, because this node runs in a user namespace (such as \
             an unprivileged LXC container) that only has the IDs {}. Use one of those IDs, or map \
             more IDs into the container with lxc.idmap",
            ranges.join(", ")
        )
    }
}

impl std::error::Error for UnmappedId {}

impl From<UnmappedId> for io::Error {
    fn from(error: UnmappedId) -> Self {
        Self::new(io::ErrorKind::InvalidInput, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_initial_namespace_has_all_ids() {
        for text in ["         0          0 4294967295\n", ""] {
            assert_eq!(IdMap::parse(text).0, [ALL_IDS], "{text:?}");
        }
    }

    #[test]
    fn adjacent_lines_are_one_range() {
        // One user is passed through from the host, as is common for shared directories.
        let map = IdMap::parse("1001 101001 64535\n0 100000 1000\n1000 1000 1\n70000 300000 10\n");
        assert_eq!(map.0, [0..=65_535, 70_000..=70_009]);
    }

    #[test]
    fn an_unmapped_id_is_reported_with_the_available_ones() {
        let map = IdMap::parse("0 100000 65536\n");
        for id in [None, Some(0), Some(65_535), Some(u32::MAX)] {
            assert!(map.check("user", id).is_ok(), "{id:?}");
        }
        let error = map.check("group", Some(65_536)).unwrap_err().to_string();
        assert!(error.starts_with("group ID 65536 ") && error.contains("IDs 0-65535."), "{error}");
    }
}
