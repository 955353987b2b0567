//! The commands of DRBD for one copy. No command forces a promotion, so the kernel refuses a copy
//! that is in the middle of a resync.

use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use pontoon_replication::replica::Link;

use crate::config::ReplicaConfig;
use crate::loops::{self, Loops};
use crate::program::{Argument, run};
use crate::status::{self, DeviceStatus};

/// The generation identifier with which both copies of a new volume begin.
const FIRST_GENERATION: &str = "504F4E544F4F4E00";
/// A peer that is silent for a second is asked, and has this long to answer, or four round trips.
const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// With this policy, a primary that loses its peer freezes until it is told to go on.
const FREEZING: &str = "resource-and-stonith";
/// The extension of the file that marks an eviction.
const EVICTING: &str = "evicting";

#[derive(Clone, Debug)]
pub(crate) struct Drbd {
    port: u16,
    /// The file in which `drbdadm` finds the device while it has a link.
    description: PathBuf,
}

/// What both ends of a link have to agree on.
pub(crate) struct LinkSettings {
    /// This node's end, and the peer's.
    pub ends: [SocketAddrV4; 2],
    pub secret: String,
    pub is_writer: bool,
    pub max_round_trip: Duration,
}

impl Drbd {
    pub(crate) fn new(config: &ReplicaConfig, port: u16) -> Self {
        Self { port, description: config.resources_dir().join(format!("{port}.res")) }
    }

    pub(crate) fn path(&self) -> PathBuf {
        format!("/dev/drbd{}", self.port).into()
    }

    pub(crate) fn sysfs(&self) -> PathBuf {
        format!("/sys/block/drbd{}", self.port).into()
    }

    pub(crate) fn number(&self) -> (u32, u32) {
        (147, self.port.into())
    }

    pub(crate) fn minor(&self) -> String {
        self.port.to_string()
    }

    fn resource(&self) -> String {
        format!("pontoon-{}", self.port)
    }

    /// An eviction makes the disk look failed, so a daemon must finish one that it finds begun.
    pub(crate) fn is_evicting(&self) -> bool {
        self.description.with_extension(EVICTING).exists()
    }

    pub(crate) fn mark_evicting(&self, is_evicting: bool) -> io::Result<()> {
        let mark = self.description.with_extension(EVICTING);
        match is_evicting {
            true => {
                mark.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::write(&mark, ""))
            }
            false => fs::remove_file(mark),
        }
    }

    pub(crate) fn status(&self) -> io::Result<DeviceStatus> {
        Ok(status::read(self.port)?.unwrap_or_default())
    }

    pub(crate) fn bytes(&self) -> io::Result<u64> {
        let sectors = fs::read_to_string(self.sysfs().join("size"))?;
        Ok(sectors.trim().parse::<u64>().map_err(io::Error::other)? * 512)
    }

    /// Runs a command of `drbdsetup` on the device.
    pub(crate) async fn set_up(&self, command: &str, options: &[&str]) -> io::Result<()> {
        let minor = self.minor();
        let mut arguments: Vec<&dyn Argument> = vec![&command, &minor];
        arguments.extend(options.iter().map(|option| option as &dyn Argument));
        run("drbdsetup", &arguments).await.map(drop)
    }

    async fn edit_metadata(&self, loops: &Loops, command: &[&str]) -> io::Result<()> {
        let minor = self.minor();
        let mut arguments: Vec<&dyn Argument> =
            vec![&"--force", &minor, &"v08", &loops.metadata, &"flex-external"];
        arguments.extend(command.iter().map(|word| word as &dyn Argument));
        run("drbdmeta", &arguments).await.map(drop)
    }

    /// Writes metadata that says nothing about the image, which is then resynced whole.
    pub(crate) async fn write_blank(&self, image: &Path) -> io::Result<()> {
        self.down().await?;
        self.edit_metadata(&loops::open(image).await?, &["create-md"]).await
    }

    /// Writes metadata that says that the image is as empty as the other one of a new volume.
    pub(crate) async fn write_pristine(&self, image: &Path, is_writer: bool) -> io::Result<()> {
        self.write_blank(image).await?;
        self.attach(image).await?;
        self.set_up("new-current-uuid", &["--clear-bitmap"]).await?;
        self.down().await?;

        let is_whole = u8::from(is_writer);
        let generation = format!("{FIRST_GENERATION}:0:0:0:{is_whole}:{is_whole}");
        self.edit_metadata(&loops::open(image).await?, &["set-gi", &generation]).await
    }

    pub(crate) async fn attach(&self, image: &Path) -> io::Result<()> {
        // An attempt may have ended halfway.
        self.down().await?;
        let (resource, minor) = (self.resource(), self.minor());
        run("drbdsetup", &[&"new-resource", &resource]).await?;
        run("drbdsetup", &[&"new-minor", &resource, &minor, &"0"]).await?;

        let loops = loops::open(image).await?;
        loops::refresh(image).await?;
        self.edit_metadata(&loops, &["apply-al"]).await?;
        let [data, metadata] = [&loops.data, &loops.metadata].map(|path| path.to_string_lossy());
        let rates =
            ["--c-fill-target=1M", "--c-min-rate=10M", "--c-max-rate=1G", "--resync-rate=100M"];
        // Writes to the image are durable without a flush.
        let disks = [&data, &metadata, "flexible", "--on-io-error=detach", "--disk-flushes=no"];
        self.set_up("attach", &[&disks[..], &rates].concat()).await
    }

    /// The record has made sure that the peer is stale, so the kernel need not ask.
    pub(crate) async fn promote(&self) -> io::Result<()> {
        self.set_up("disk-options", &["--fencing=dont-care"]).await?;
        self.set_up("primary", &[]).await
    }

    pub(crate) async fn connect(&self, image: &Path, link: &LinkSettings) -> io::Result<()> {
        self.describe(&loops::open(image).await?, link)?;
        self.set_up("disk-options", &[&format!("--fencing={FREEZING}")]).await?;

        let tenths = PING_TIMEOUT.max(4 * link.max_round_trip).as_millis() / 100;
        let options = [
            format!("--shared-secret={}", link.secret),
            format!("--ping-timeout={tenths}"),
            format!("--discard-my-data={}", if link.is_writer { "no" } else { "yes" }),
        ];
        let fixed = [
            "--protocol=C",
            "--cram-hmac-alg=sha256",
            "--csums-alg=sha256",
            "--verify-alg=sha256",
            "--connect-int=1",
            "--ping-int=1",
            "--max-buffers=8000",
        ];
        let (resource, [own, peer]) = (self.resource(), link.ends.map(endpoint));
        let mut arguments: Vec<&dyn Argument> = vec![&"connect", &resource, &own, &peer];
        arguments.extend(options.iter().map(|option| option as &dyn Argument));
        arguments.extend(fixed.iter().map(|option| option as &dyn Argument));
        run("drbdsetup", &arguments).await.map(drop)
    }

    /// The kernel calls `drbdadm` for its handlers. These replace any that the host has for all
    /// devices: a fence handler that succeeded would thaw the writer. The other settings keep
    /// `drbdadm adjust all` from making the link unsafe.
    fn describe(&self, loops: &Loops, link: &LinkSettings) -> io::Result<()> {
        let (resource, minor, secret) = (self.resource(), self.port, &link.secret);
        let ([own, peer], data, metadata) =
            (link.ends, loops.data.display(), loops.metadata.display());
        let text = format!(
            "resource {resource} {{
    device minor {minor};
    disk {data};
    meta-disk {metadata};
    disk {{ fencing {FREEZING}; on-io-error detach; }}
    net {{ protocol C; cram-hmac-alg sha256; shared-secret \"{secret}\"; verify-alg sha256; }}
    handlers {{ fence-peer \"exit 1\"; before-resync-source \"true\"; before-resync-target \"true\"; }}
    floating {own};
    floating {peer};
}}
"
        );
        pontoon_files::write_private(&self.description, text.as_bytes())
    }

    /// Ends the link without a word to the peer, whose consent would let a writer go on alone.
    pub(crate) async fn disconnect(&self, ends: Option<[SocketAddrV4; 2]>) -> io::Result<()> {
        if self.status()?.device.link != Link::None {
            let ends = ends.ok_or_else(|| io::Error::other("the device has an unknown link"))?;
            let [own, peer] = ends.map(endpoint);
            run("drbdsetup", &[&"disconnect", &own, &peer, &"--force"]).await?;
        }
        drop(fs::remove_file(&self.description));
        Ok(())
    }

    /// Removes the device. Fails while it is open.
    pub(crate) async fn down(&self) -> io::Result<()> {
        let removed = run("drbdsetup", &[&"down", &self.resource()]).await;
        // Some versions complain about a resource that does not exist.
        if status::read(self.port)?.is_some() { removed.map(drop) } else { Ok(()) }
    }
}

fn endpoint(end: SocketAddrV4) -> String {
    format!("ipv4:{end}")
}
