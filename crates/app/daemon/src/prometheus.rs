//! Puts the metrics of a member's parts into the process's registry, for as long as it runs. The
//! Kubernetes API and the node API serve them.

use std::sync::Arc;

use pontoon_cluster::tls::Tls;
use pontoon_dialect::{Dialect, DialectContext};
use pontoon_manager::object_state;
use pontoon_metrics::registry::{Endpoint, register};
use pontoon_metrics::series::Output;

/// Has no port of its own.
pub(crate) struct Prometheus;

impl Dialect for Prometheus {
    fn run(self: Arc<Self>, context: &DialectContext) {
        let (gossip, tls) = (context.gossip.clone(), context.tls.clone());
        let role = if context.manager.is_some() { "manager" } else { "worker" };
        context.spawn_until_stop(async move {
            let _node = register(Endpoint::Node, "node", move |out| {
                write_identity(out, role, &tls);
                write_panics(out);
                pontoon_metrics::process::write(out);
                gossip.write_metrics(out);
                pontoon_network::write_metrics(out);
                pontoon_discovery::dns::write_metrics(out);
            });
            std::future::pending::<()>().await;
        });
        let Some(manager) = &context.manager else { return };
        let (store, view) = (manager.store.clone(), manager.view.clone());
        let index = Arc::clone(&manager.index);
        context.spawn_until_stop(async move {
            let _manager = register(Endpoint::Manager, "manager", move |out| {
                store.write_metrics(out);
                pontoon_manager::leader::write_metrics(out);
            });
            view.wait_until_synced().await;
            let objects = view.clone();
            let _backups = register(Endpoint::Objects, "backups", move |out| {
                pontoon_backup::offsite::write_metrics(&objects, out);
                pontoon_volumes::write_metrics(&objects, out);
                pontoon_index::write_pair_metrics(&objects.read(), out);
            });
            let _problems = register(Endpoint::Objects, "problems", move |out| {
                pontoon_index::write_metrics(&index, out);
            });
            let _objects =
                register(Endpoint::Objects, "objects", move |out| object_state::write(&view, out));
            std::future::pending::<()>().await;
        });
    }
}

fn write_panics(out: &mut Output<'_>) {
    out.counters("pontoon_task_panics_total", "Panics in the daemon, by task.", |family| {
        for (task, count) in pontoon_supervisor::panics::counts() {
            family.add(&[("task", task)], count);
        }
    });
}

fn write_identity(out: &mut Output<'_>, role: &str, tls: &Tls) {
    out.gauges("pontoon_node_info", "The node's version and role.", |family| {
        family.add(&[("version", env!("CARGO_PKG_VERSION")), ("role", role)], 1);
    });
    if let Ok((_, not_after)) = tls.credentials().validity() {
        let name = "pontoon_node_certificate_expiration_timestamp_seconds";
        out.gauge(name, "When the node's certificate expires.", not_after);
    }
}
