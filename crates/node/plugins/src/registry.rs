//! Registers the plugins that open a socket in `plugins_registry`, each with the handler of its
//! type. A plugin stays registered until its socket is removed or replaced.
//!
//! The sockets are the only state. So a new daemon registers all plugins again, and each has a task
//! of its own, so one that hangs delays no other.

mod sockets;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use pontoon_backoff::Schedule;
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info, warn};

use crate::KubeletDir;
use crate::registration::{GET_INFO, NOTIFY_STATUS, PluginInfo, RegistrationStatus};
use crate::socket::call;
use sockets::{SocketId, SocketWatch};

/// The timeout of a call to the socket in the registry.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The pauses between attempts. The first is short: a socket exists before its plugin listens.
const BACKOFF: Schedule = Schedule::new(Duration::from_millis(50), Duration::from_secs(60));

/// A plugin, as it describes itself. Its handler must check these values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plugin {
    pub name: String,
    /// The versions of its service.
    pub versions: Vec<String>,
    /// The socket of its service, as a path of the node.
    pub endpoint: PathBuf,
    /// The path by which the plugin knows the kubelet's directory.
    pub kubelet_dir: PathBuf,
    /// Its socket in the registry, which tells it from another instance with the same name.
    pub socket: PathBuf,
}

/// Takes the plugins of one type.
pub trait PluginHandler: Send + Sync {
    /// The type, such as `CSIPlugin` or `DevicePlugin`.
    fn kind(&self) -> &'static str;

    /// Begins to use a plugin. The plugin is told the error, and gets another attempt later.
    fn register<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, Result<(), String>>;

    /// Follows each call of `register`, even one that has failed or was cancelled: the socket is
    /// gone, or the agent ends. An instance with another socket may have the same name by now.
    fn deregister(&self, plugin: &Plugin);
}

type Handlers = Arc<[Arc<dyn PluginHandler>]>;

/// Keeps the plugins registered, until this future is dropped. It never returns.
pub async fn watch(dir: KubeletDir, handlers: Vec<Arc<dyn PluginHandler>>) {
    let handlers = Handlers::from(handlers);
    let mut watch = SocketWatch::new(dir.clone());
    let mut tasks: BTreeMap<SocketId, AbortOnDropHandle<()>> = BTreeMap::new();
    loop {
        let sockets = watch.list().await;
        let gone: Vec<_> = tasks.extract_if(.., |id, _| !sockets.contains(id)).collect();
        for (_, task) in gone {
            // The plugin is deregistered before its successor at this path is registered.
            task.abort();
            task.await.ok();
        }

        for id in sockets {
            let (dir, handlers, socket) = (dir.clone(), handlers.clone(), id.path.clone());
            tasks.entry(id).or_insert_with(|| {
                AbortOnDropHandle::new(tokio::spawn(keep_registered(dir, handlers, socket).boxed()))
            });
        }
        watch.changed().await;
    }
}

/// Deregisters a plugin when it is dropped.
struct Registration {
    handler: Arc<dyn PluginHandler>,
    plugin: Plugin,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.handler.deregister(&self.plugin);
    }
}

async fn keep_registered(dir: KubeletDir, handlers: Handlers, socket: PathBuf) {
    let (mut backoff, mut last_error) = (BACKOFF.start(), String::new());
    let registration = loop {
        match call::<PluginInfo>(&socket, GET_INFO, &(), TIMEOUT).await {
            // Sockets outlive their plugins, for example at a reboot.
            Err(error) => debug!(socket = %socket.display(), %error, "a plugin does not answer"),
            Ok(info) => match register(&dir, &handlers, &socket, info).await {
                Ok(registration) => break registration,
                Err(error) if error == last_error => {}
                Err(error) => {
                    warn!(socket = %socket.display(), error, "cannot register a plugin");
                    last_error = error;
                }
            },
        }
        tokio::time::sleep(backoff.next_exact_delay()).await;
    };

    let (name, kind) = (&registration.plugin.name, registration.handler.kind());
    info!(name, kind, "registered a plugin");
    std::future::pending::<()>().await;
}

/// Hands a plugin to its handler, and tells the plugin the result.
async fn register(
    dir: &KubeletDir,
    handlers: &Handlers,
    socket: &Path,
    info: PluginInfo,
) -> Result<Registration, String> {
    let result = match handlers.iter().find(|handler| handler.kind() == info.kind) {
        Some(handler) => {
            let registration =
                Registration { handler: handler.clone(), plugin: plugin(dir, socket, info) };
            let registered = handler.register(&registration.plugin).await;
            registered.map(|()| registration)
        }
        None => Err(format!("Pontoon has no use for plugins of the type {:.64}", info.kind)),
    };

    let error = result.as_ref().err().cloned().unwrap_or_default();
    let status = RegistrationStatus { plugin_registered: result.is_ok(), error };
    let told = call::<()>(socket, NOTIFY_STATUS, &status, TIMEOUT).await;
    let registration = result?;
    told.map_err(|error| format!("NotifyRegistrationStatus failed: {error}"))?;
    Ok(registration)
}

fn plugin(dir: &KubeletDir, socket: &Path, info: PluginInfo) -> Plugin {
    let named = Path::new(info.endpoint.strip_prefix("unix://").unwrap_or(&info.endpoint));
    let endpoint = if info.endpoint.is_empty() { socket.to_owned() } else { dir.on_node(named) };
    // Its manifest may have been adapted to the node's own path.
    let known =
        if named.starts_with(dir.root()) { dir.root() } else { Path::new(crate::KUBELET_DIR) };

    Plugin {
        name: info.name,
        versions: info.supported_versions,
        endpoint,
        kubelet_dir: known.to_owned(),
        socket: socket.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use pontoon_grpc::{GrpcCall, serve, unary};
    use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

    use super::*;
    use crate::socket::{SERVER, listen};

    /// Writes down what happens.
    struct Handler(UnboundedSender<String>);

    impl PluginHandler for Handler {
        fn kind(&self) -> &'static str {
            "Known"
        }

        fn register<'a>(&'a self, plugin: &'a Plugin) -> BoxFuture<'a, Result<(), String>> {
            assert!(plugin.endpoint.ends_with("deep/kubelet/plugins/own.sock"));
            self.0.send(format!("+{}", plugin.name)).unwrap();
            Box::pin(async { Ok(()) })
        }

        fn deregister(&self, plugin: &Plugin) {
            self.0.send(format!("-{}", plugin.name)).ok();
        }
    }

    fn start_plugin(socket: &Path, kind: &str, name: &str, log: &UnboundedSender<String>) {
        let endpoint = "/var/lib/kubelet/plugins/own.sock".to_owned();
        let info = PluginInfo { kind: kind.into(), name: name.into(), endpoint, ..<_>::default() };
        let (listener, log) = (listen(socket).unwrap(), log.clone());
        let handle = move |call: GrpcCall| {
            let (info, log) = (info.clone(), log.clone());
            if call.uri().path() == GET_INFO {
                return unary(call, |(): ()| async { Ok(info) }).boxed();
            }
            let note = |status: RegistrationStatus| async move {
                log.send(format!("told {}", status.plugin_registered)).ok();
                Ok(())
            };
            unary(call, note).boxed()
        };
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(Box::new(stream), SERVER, handle.clone()));
            }
        });
    }

    #[tokio::test]
    async fn plugins_come_and_go_with_their_sockets() {
        let data = tempfile::tempdir().unwrap();
        // Too long for the address of a socket.
        let dir = KubeletDir::in_data_dir(&data.path().join("x".repeat(120)).join("deep"));
        dir.create().unwrap();
        let (log, mut happened) = unbounded_channel();
        let mut expect = async |lines: &[&str]| {
            for line in lines {
                assert_eq!(happened.recv().await.unwrap(), *line);
            }
        };

        let socket = dir.registry().join("a.sock");
        start_plugin(&socket, "Known", "early", &log);
        tokio::spawn(watch(dir.clone(), vec![Arc::new(Handler(log.clone()))]));
        expect(&["+early", "told true"]).await;

        start_plugin(&socket, "Known", "restarted", &log);
        expect(&["-early", "+restarted", "told true"]).await;
        std::fs::remove_file(&socket).unwrap();
        expect(&["-restarted"]).await;

        std::fs::create_dir(dir.registry().join("below")).unwrap();
        start_plugin(&dir.registry().join("below/b.sock"), "Other", "other", &log);
        expect(&["told false"]).await;
    }
}
