//! Reads the state of a device from `/proc/drbd`.

use std::{fs, io};

use pontoon_replication::replica::{Device, Disk, Link};

pub(crate) const PATH: &str = "/proc/drbd";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeviceStatus {
    /// Says nothing about the mount.
    pub device: Device,
    /// The bytes that are known to differ from the peer's.
    pub differing_bytes: u64,
    /// Whether this node compares the copies.
    pub is_verifying: bool,
    /// How many percent of a resync or a comparison are done.
    pub progress: Option<u8>,
}

/// `None` if the kernel has no such device.
pub(crate) fn read(minor: u16) -> io::Result<Option<DeviceStatus>> {
    match fs::read_to_string(PATH) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => Ok(parse(&text?, minor)),
    }
}

fn parse(text: &str, minor: u16) -> Option<DeviceStatus> {
    let start = format!("{minor}: cs:");
    let mut lines = text.lines().skip_while(|line| !line.starts_with(&start));
    let first = lines.next()?;
    let more = lines.take_while(|line| !line.contains(": cs:"));
    let words: Vec<&str> =
        [first].into_iter().chain(more).flat_map(str::split_whitespace).collect();

    let field = |name: &str| words.iter().find_map(|word| word.strip_prefix(name));
    let Some((disk, peer_disk)) = field("ds:").and_then(|disks| disks.split_once('/')) else {
        return Some(DeviceStatus::default());
    };
    let connection = field("cs:").unwrap_or_default();
    let differing_bytes = field("oos:").and_then(|kib| kib.parse::<u64>().ok()).unwrap_or(0) << 10;
    let are_whole = disk == "UpToDate" && peer_disk == "UpToDate";

    let link = match connection {
        "StandAlone" => Link::None,
        "Connected" | "VerifyS" | "VerifyT" if are_whole => Link::Synced,
        "Connected" | "VerifyS" | "VerifyT" => Link::Degraded,
        other if other.contains("Sync") || other.contains("BitMap") => Link::Syncing,
        _ => Link::Waiting,
    };
    let device = Device {
        disk: match disk {
            "UpToDate" | "Consistent" => Disk::Whole,
            "Diskless" | "Failed" => Disk::Failed,
            _ => Disk::Partial,
        },
        link,
        is_primary: field("ro:").is_some_and(|roles| roles.starts_with("Primary/")),
        is_frozen: first.split_whitespace().last().is_some_and(|flags| flags.starts_with('s')),
        is_mounted: false,
    };
    Some(DeviceStatus {
        device,
        differing_bytes,
        is_verifying: connection == "VerifyS",
        progress: progress(&words),
    })
}

fn progress(words: &[&str]) -> Option<u8> {
    let percent = words.iter().find_map(|word| word.strip_suffix('%'))?;
    percent.rsplit(':').next()?.split('.').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "\
version: 8.4.11 (api:1/proto:86-101)

 0: cs:Connected ro:Primary/Secondary ds:UpToDate/UpToDate C r-----
    ns:0 nr:0 dw:0 dr:0 al:8 bm:0 lo:0 pe:0 ua:0 ap:0 ep:1 wo:d oos:0

17800: cs:Connected ro:Secondary/Primary ds:UpToDate/UpToDate C r-----
    ns:0 nr:0 dw:0 dr:0 al:8 bm:0 lo:0 pe:0 ua:0 ap:0 ep:1 wo:d oos:0
17801: cs:SyncSource ro:Primary/Secondary ds:UpToDate/Inconsistent C r----s
    ns:0 nr:0 dw:0 dr:0 al:8 bm:0 lo:0 pe:0 ua:0 ap:0 ep:1 wo:d oos:98304
\t[====>...............] sync'ed: 25.0% (98304/131072)K
\tfinish: 0:00:07 speed: 13,824 (13,824) K/sec
17802: cs:StandAlone ro:Primary/Unknown ds:Diskless/DUnknown   s-----
    ns:0 nr:0 dw:0 dr:0 al:8 bm:0 lo:0 pe:0 ua:0 ap:1 ep:1 wo:d oos:0
17803: cs:Unconfigured
17804: cs:Connected ro:Primary/Secondary ds:UpToDate/Diskless C r-----
    ns:0 nr:0 dw:0 dr:0 al:8 bm:0 lo:0 pe:0 ua:0 ap:0 ep:1 wo:d oos:0
17805: cs:Connected ro:Secondary/Primary ds:Failed/UpToDate C r-----
    ns:0 nr:0 dw:0 dr:0 al:8 bm:0 lo:0 pe:0 ua:0 ap:0 ep:1 wo:d oos:0
17806: cs:NetworkFailure ro:Secondary/Unknown ds:Outdated/DUnknown C r-----
    ns:0 nr:0 dw:0 dr:0 al:8 bm:0 lo:0 pe:0 ua:0 ap:0 ep:1 wo:d oos:0
";

    #[test]
    fn each_device_has_its_own_state() {
        for (minor, disk, link, is_primary, is_frozen) in [
            (17_800, Disk::Whole, Link::Synced, false, false),
            (17_801, Disk::Whole, Link::Syncing, true, false),
            (17_802, Disk::Failed, Link::None, true, true),
            (17_803, Disk::Absent, Link::None, false, false),
            (17_804, Disk::Whole, Link::Degraded, true, false),
            (17_805, Disk::Failed, Link::Degraded, false, false),
            (17_806, Disk::Partial, Link::Waiting, false, false),
        ] {
            let expected = Device { disk, link, is_primary, is_frozen, is_mounted: false };
            assert_eq!(parse(TEXT, minor).unwrap().device, expected, "{minor}");
        }
        assert_eq!(parse(TEXT, 7_800), None);
    }

    #[test]
    fn a_resync_has_its_progress() {
        let syncing = parse(TEXT, 17_801).unwrap();
        assert_eq!((syncing.progress, syncing.differing_bytes), (Some(25), 96 << 20));
        assert_eq!(parse(TEXT, 17_800).unwrap().progress, None);
    }
}
