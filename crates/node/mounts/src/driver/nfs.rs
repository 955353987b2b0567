//! The driver of NFS shares. Each pod has a mount of its own, which exists only in its sandbox: so
//! nothing is staged, and no process on the node can hang on a server that is down. The driver
//! calls mount(2) itself, and the node does not need `mount.nfs`.

use std::ffi::CString;
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use rustix::io::Errno;
use rustix::mount::{MountFlags, mount};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{Target, VolumeDriver, foreign};
use crate::error::Cause;
use crate::host_mounts::unmount_at;
use crate::mount_options::split_flags;
use crate::prepared::{Medium, PreparedVolume};
use crate::sandbox_mounts::in_mount_namespace;
use crate::spec::{NfsShare, Storage};

const PORT: u16 = 2049;
/// How long a server may take to accept a connection, and then to answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const MOUNT_TIMEOUT: Duration = Duration::from_secs(60);
/// The versions to try if the options name none.
const VERSIONS: [&str; 3] = ["vers=4.2", "vers=4.1", "vers=4.0"];
/// The last resort. Its locks need rpc.statd on the client, so they are local to this node.
const VERSION_3: &str = "vers=3,nolock";

/// Looks up names outside of the cluster.
pub trait HostResolver: std::fmt::Debug + Send + Sync {
    /// The addresses of a name, or why it cannot be resolved.
    fn addresses<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Vec<IpAddr>, String>>;
}

/// Provides [`Storage::Nfs`].
pub(crate) struct NfsDriver {
    pub resolver: Option<Arc<dyn HostResolver>>,
}

impl VolumeDriver for NfsDriver {
    fn stage<'a>(&'a self, _storage: &'a Storage) -> BoxFuture<'a, Result<(), Cause>> {
        Box::pin(async { Ok(()) })
    }

    /// Creates the mount point.
    fn publish<'a>(
        &'a self,
        storage: &'a Storage,
        target: &'a Target,
    ) -> BoxFuture<'a, Result<PreparedVolume, Cause>> {
        Box::pin(async move {
            let Storage::Nfs(share) = storage.clone() else { return Err(foreign(storage)) };
            let Target { path, read_only } = target.clone();
            pontoon_blocking::spawn(move || {
                fs::create_dir_all(&path).map_err(Cause::file("create", &path))?;
                Ok(PreparedVolume { path, medium: Medium::Nfs(share), read_only })
            })
            .await?
        })
    }

    fn mount_in_sandbox<'a>(
        &'a self,
        volume: &'a PreparedVolume,
        sandbox: u32,
    ) -> BoxFuture<'a, io::Result<Option<String>>> {
        Box::pin(async move {
            let Medium::Nfs(share) = &volume.medium else { return Ok(None) };
            let name = share.source();

            let mounted = self.mount(share, volume, sandbox).await;
            let why =
                mounted.map_err(|error| io::Error::other(format!("mount {name}: {error}")))?;
            Ok(why.map(|why| {
                format!(
                    "{name} is mounted with NFS 3, whose locks other nodes do not see. With NFS 4, {why}"
                )
            }))
        })
    }

    fn recover<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, io::Result<Option<PathBuf>>> {
        let path = target.to_owned();
        Box::pin(async move {
            use io::ErrorKind::{NotADirectory, NotFound};
            match pontoon_blocking::spawn(move || fs::symlink_metadata(path)).await? {
                Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(None),
                found => Ok(found?.is_dir().then(|| target.to_owned())),
            }
        })
    }

    /// The share's mount has ended with the sandbox, so only the mount point is left.
    fn unpublish<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        let path = target.to_owned();
        let remove = move || unmount_at(&path).and_then(|()| fs::remove_dir(&path));
        Box::pin(async move {
            use io::ErrorKind::{DirectoryNotEmpty, NotFound};
            match pontoon_blocking::spawn(remove).await? {
                // A mount would be busy: these files are the pod's, and go with its directory.
                Err(error) if matches!(error.kind(), NotFound | DirectoryNotEmpty) => Ok(()),
                removed => removed,
            }
        })
    }

    fn unstage(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async { Ok(()) })
    }
}

impl NfsDriver {
    /// Mounts the share in a sandbox. If it took version 3 unasked, returns why.
    async fn mount(
        &self,
        share: &NfsShare,
        volume: &PreparedVolume,
        sandbox: u32,
    ) -> io::Result<Option<String>> {
        let connection = connect(share, self.resolver.as_deref()).await?;
        let (flags, attempts) = mount_attempts(share, volume.read_only, connection);

        // If the server hangs, only the thread in mount(2) blocks.
        let (path, source) = (volume.path.clone(), share.source());
        let mounting = in_mount_namespace(sandbox, move || {
            attempts.negotiate(|options| {
                let options = CString::new(options).map_err(|_| Errno::INVAL)?;
                mount(&source, &path, "nfs", flags, options.as_c_str())
            })
        });
        let no_answer = |_| io::Error::other("the server does not answer");
        timeout(MOUNT_TIMEOUT, mounting).await.map_err(no_answer).flatten()
    }
}

/// The file system's options for each attempt to mount a share.
#[derive(Debug)]
struct Attempts {
    preferred: Vec<String>,
    /// For version 3, if the user has named no version.
    fallback: Option<String>,
}

impl Attempts {
    /// Mounts with the first version that the server has the share in, as `mount.nfs` does. If that
    /// is the fallback, returns why the others have failed.
    fn negotiate(
        &self,
        mut mount: impl FnMut(&str) -> Result<(), Errno>,
    ) -> io::Result<Option<String>> {
        let mut results = self.preferred.iter().map(|options| mount(options));
        let result = results.find(|it| !matches!(it, Err(Errno::PROTONOSUPPORT | Errno::INVAL)));
        let Err(error) = result.unwrap_or(Err(Errno::PROTONOSUPPORT)) else { return Ok(None) };
        // Version 4 can have another root, or fewer exports.
        let may_differ = [Errno::PROTONOSUPPORT, Errno::NOENT, Errno::PERM, Errno::ACCESS];
        let why = explain(error);
        match self.fallback.as_deref().filter(|_| may_differ.contains(&error)).map(mount) {
            None => Err(io::Error::other(why)),
            Some(Ok(())) => Ok(Some(why)),
            Some(Err(last)) => {
                Err(io::Error::other(format!("with NFS 4, {why}; with NFS 3, {}", explain(last))))
            }
        }
    }
}

fn explain(error: Errno) -> String {
    let why = match error {
        Errno::ACCESS | Errno::PERM => "the server does not export it to this node",
        Errno::NOENT => "the server does not have this path",
        Errno::NODEV => "this node's kernel has no NFS client; install the kernel module nfs",
        Errno::PROTONOSUPPORT => "the version or an option is not supported",
        error => return error.to_string(),
    };
    why.to_owned()
}

/// The addresses of the server and of this node, from a connection between them.
#[derive(Clone, Copy, Debug)]
struct NfsConnection {
    server: IpAddr,
    client: IpAddr,
}

/// Fails fast if the server is unreachable; mount(2) would block for minutes.
async fn connect(
    share: &NfsShare,
    resolver: Option<&dyn HostResolver>,
) -> io::Result<NfsConnection> {
    let literal = share.server.trim_matches(['[', ']']).parse::<IpAddr>();
    let addresses = match (literal, resolver) {
        (Ok(address), _) => vec![address],
        (Err(_), Some(resolver)) => {
            resolver.addresses(&share.server).await.map_err(io::Error::other)?
        }
        (Err(_), None) => return Err(io::Error::other("names cannot be looked up")),
    };
    let port = share.options.iter().find_map(|option| option.strip_prefix("port=")?.parse().ok());
    let mut error = io::Error::other("the server's name has no address");
    for server in addresses {
        let address = SocketAddr::new(server, port.unwrap_or(PORT));
        match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => {
                return Ok(NfsConnection { server, client: stream.local_addr()?.ip() });
            }
            Ok(Err(refused)) => {
                error = io::Error::other(format!("connect to {address}: {refused}"));
            }
            Err(_) => error = io::Error::other(format!("{address} does not answer")),
        }
    }
    Err(error)
}

/// The mount flags, and the file system's options for each attempt.
fn mount_attempts(
    share: &NfsShare,
    read_only: bool,
    connection: NfsConnection,
) -> (MountFlags, Attempts) {
    let mut flags = if read_only { MountFlags::RDONLY } else { MountFlags::empty() };
    let mut fs_options =
        vec![format!("addr={}", connection.server), format!("clientaddr={}", connection.client)];
    if connection.server.is_ipv6() {
        fs_options.push("proto=tcp6".to_owned());
    }
    // One entry may have several options.
    for options in &share.options {
        let (mount_flags, others) = split_flags(options);
        flags |= mount_flags;
        fs_options.extend(others);
    }
    let names_version =
        |option: &&String| ["vers=", "nfsvers="].iter().any(|name| option.starts_with(name));
    let version = fs_options.iter().find(names_version);
    let options = fs_options.join(",");
    let attempts = match version.and_then(|option| option.split_once('=')) {
        // See `VERSION_3`.
        Some((_, version)) if version.starts_with('3') => {
            Attempts { preferred: vec![format!("{options},nolock")], fallback: None }
        }
        Some(_) => Attempts { preferred: vec![options], fallback: None },
        None => Attempts {
            preferred: VERSIONS.iter().map(|version| format!("{version},{options}")).collect(),
            fallback: Some(format!("{VERSION_3},{options}")),
        },
    };
    (flags, attempts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn share(options: &[&str]) -> NfsShare {
        let options = options.iter().map(|option| (*option).to_owned()).collect();
        NfsShare { server: "127.0.0.1".to_owned(), path: "/".to_owned(), options }
    }

    #[test]
    fn options_become_flags_or_go_to_the_kernel() {
        let [server, client] = ["192.0.2.1", "192.0.2.2"].map(|ip| ip.parse().unwrap());
        let attempts = |given: &[&str]| {
            let connection = NfsConnection { server, client };
            let (flags, attempts) = mount_attempts(&share(given), false, connection);
            (flags, attempts.preferred)
        };
        let fs_options = "addr=192.0.2.1,clientaddr=192.0.2.2";
        let all = ["4.2", "4.1", "4.0"].map(|version| format!("vers={version},{fs_options}"));
        assert_eq!(attempts(&["defaults"]), (MountFlags::empty(), all.to_vec()));
        let flags = MountFlags::RDONLY | MountFlags::NOATIME;
        let expected = (flags, vec![format!("{fs_options},soft,nfsvers=4.1")]);
        assert_eq!(attempts(&["ro,soft", "noatime", "nfsvers=4.1"]), expected);
        assert_eq!(attempts(&["vers=3"]).1, [format!("{fs_options},vers=3,nolock")]);
        assert_eq!(share(&[]).source(), "127.0.0.1:/");
        assert_eq!(NfsShare { server: "::1".to_owned(), ..share(&[]) }.source(), "[::1]:/");
    }

    #[test]
    fn version_3_is_the_last_resort() {
        let [server, client] = ["192.0.2.1", "192.0.2.2"].map(|ip| ip.parse().unwrap());
        // The versions that are tried with a server that answers so to version 4 and to version 3.
        let negotiate = |given: &[&str], to_4: Result<(), Errno>, to_3: Result<(), Errno>| {
            let attempts = mount_attempts(&share(given), false, NfsConnection { server, client }).1;
            let mut tried = Vec::new();
            let result = attempts.negotiate(|options| {
                let version = options.split(',').find_map(|option| option.strip_prefix("vers="));
                tried.push(version.unwrap().to_owned());
                if version == Some("3") && options.contains("nolock") { to_3 } else { to_4 }
            });
            (tried.join(" "), result.map(|why| why.is_some()).map_err(|error| error.to_string()))
        };
        assert_eq!(negotiate(&[], Ok(()), Ok(())), ("4.2".to_owned(), Ok(false)));
        let only_3 = negotiate(&[], Err(Errno::PROTONOSUPPORT), Ok(()));
        assert_eq!(only_3, ("4.2 4.1 4.0 3".to_owned(), Ok(true)));
        for error in [Errno::NOENT, Errno::PERM, Errno::ACCESS] {
            assert_eq!(negotiate(&[], Err(error), Ok(())), ("4.2 3".to_owned(), Ok(true)));
        }
        assert_eq!(negotiate(&[], Err(Errno::TIMEDOUT), Ok(())).0, "4.2");
        assert_eq!(negotiate(&["vers=4.1"], Err(Errno::NOENT), Ok(())).0, "4.1");
        let error = negotiate(&[], Err(Errno::NOENT), Err(Errno::ACCESS)).1.unwrap_err();
        assert!(error.contains("not have this path; with NFS 3, the server does not export"));
    }

    #[tokio::test]
    async fn a_server_that_refuses_connections_is_named() {
        // A free port: nothing listens there after this.
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = format!("port={}", listener.local_addr().unwrap().port());
        drop(listener);
        let error = connect(&share(&[&port]), None).await.unwrap_err().to_string();
        assert!(error.contains("connect to 127.0.0.1:"), "{error}");
        let unnamed = NfsShare { server: "files.example.com".to_owned(), ..share(&[]) };
        assert!(connect(&unnamed, None).await.is_err());
    }
}
