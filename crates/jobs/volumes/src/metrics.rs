//! The copies of replicated volumes as metrics.

use k8s_openapi::api::core::v1::PersistentVolume;
use pontoon_manager::view::View;
use pontoon_metrics::series::Output;
use pontoon_model::node_state::NodeExt;
use pontoon_model::replicated::{CopyState, Replication, is_replicated};

pub fn write_metrics(view: &View, out: &mut Output<'_>) {
    let cache = view.read();
    let volumes = cache.list::<PersistentVolume>(None).filter(|volume| is_replicated(volume));
    let volumes = volumes.filter_map(|volume| {
        let claim = volume.spec.as_ref()?.claim_ref.as_ref()?;
        let labels = [
            ("namespace", claim.namespace.as_deref()?),
            ("persistentvolumeclaim", claim.name.as_deref()?),
        ];
        Some((labels, Replication::of(volume).filter(|it| it.record.was_mirrored())?))
    });
    let volumes: Vec<_> = volumes.collect();

    let responds = |node: &str| cache.node(node).is_some_and(|node| !node.is_recorded_lost());
    let troubled = volumes.iter().filter_map(|(_, it)| it.trouble("", |node| !responds(node)));
    let help = "The replicated volumes that lack a current copy, or whose copies differ.";
    out.gauge("pontoon_volume_replication_problems", help, troubled.count());

    let help = "Number of up-to-date copies of a replicated volume on reachable nodes.";
    out.gauges("pontoon_volume_current_copies", help, |family| {
        for (labels, replication) in &volumes {
            let copies = replication.copies().into_iter();
            family.add(
                labels,
                copies.filter(|it| it.state == CopyState::Current && responds(&it.node)).count(),
            );
        }
    });
    out.gauges("pontoon_volume_resync_ratio", "How much of a running resync is done.", |family| {
        for (labels, replication) in &volumes {
            let percent = replication.copies().into_iter().find_map(|copy| copy.progress);
            percent.into_iter().for_each(|percent| family.add(labels, f64::from(percent) / 100.0));
        }
    });
    let help = "Bytes that differed between a volume's copies at the last comparison.";
    out.gauges("pontoon_volume_differing_bytes", help, |family| {
        for (labels, replication) in &volumes {
            replication.verified.into_iter().for_each(|it| family.add(labels, it.differing_bytes));
        }
    });
}
