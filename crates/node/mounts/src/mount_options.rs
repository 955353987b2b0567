//! Options as `mount` takes them.

use rustix::mount::MountFlags;

/// Options that have a meaning only in `/etc/fstab`.
const WITHOUT_EFFECT: [&str; 5] = ["", "defaults", "_netdev", "nofail", "auto"];
/// The flags of mount(2), each with the option that sets it and the one that clears it.
const FLAGS: [(&str, &str, MountFlags); 11] = [
    ("ro", "rw", MountFlags::RDONLY),
    ("noatime", "atime", MountFlags::NOATIME),
    ("nodiratime", "diratime", MountFlags::NODIRATIME),
    ("relatime", "norelatime", MountFlags::RELATIME),
    ("strictatime", "nostrictatime", MountFlags::STRICTATIME),
    ("lazytime", "nolazytime", MountFlags::LAZYTIME),
    ("nosuid", "suid", MountFlags::NOSUID),
    ("nodev", "dev", MountFlags::NODEV),
    ("noexec", "exec", MountFlags::NOEXEC),
    ("sync", "async", MountFlags::SYNCHRONOUS),
    ("dirsync", "nodirsync", MountFlags::DIRSYNC),
];

/// Splits options into flags for mount(2) and options for the file system. The last one decides.
pub(crate) fn split_flags(options: &str) -> (MountFlags, Vec<String>) {
    let (mut flags, mut fs_options) = (MountFlags::empty(), Vec::new());
    for option in options.split(',').filter(|option| !WITHOUT_EFFECT.contains(option)) {
        match FLAGS.iter().find(|(set, clear, _)| [*set, *clear].contains(&option)) {
            Some((set, _, flag)) => flags.set(*flag, *set == option),
            None => fs_options.push(option.to_owned()),
        }
    }
    (flags, fs_options)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_option_decides() {
        let (flags, others) = split_flags("nosuid,nodev,size=1m,,defaults,suid,noatime");
        assert_eq!(flags, MountFlags::NODEV | MountFlags::NOATIME);
        assert_eq!(others, ["size=1m"]);
    }
}
