//! The roles and the lag of databases with a standby, for Prometheus.

use pontoon_cache::Cache;
use pontoon_diagnosis::pairs::is_down;
use pontoon_diagnosis::words::text;
use pontoon_metrics::series::Output;
use pontoon_model::postgres_pair::PostgresPair;

pub fn write_pair_metrics(cache: &Cache, out: &mut Output<'_>) {
    let pairs = cache.list::<PostgresPair>(None).filter(|pair| pair.active_record().is_some());
    let pairs = Vec::from_iter(pairs);

    let help = "Whether a database's server on this node is the primary.";
    out.gauges("pontoon_database_primary", help, |family| {
        for pair in &pairs {
            let [namespace, stack, name] = labels(pair);
            for seat in pair.seats() {
                let labels = [namespace, stack, name, ("node", seat.node.as_str())];
                family.add(&labels, seat == pair.primary_seat());
            }
        }
    });
    let help = "Whether a database with a standby has a primary that accepts clients.";
    out.gauges("pontoon_database_accepts_writes", help, |family| {
        for pair in &pairs {
            let is_up = !is_down(cache, &pair.primary_seat().node);
            family.add(&labels(pair), is_up && pair.serving_pod().is_some());
        }
    });
    let help = "Whether a database's standby could take over with every acknowledged commit.";
    out.gauges("pontoon_database_standby_ready", help, |family| {
        for pair in &pairs {
            let is_up = !is_down(cache, &pair.standby_seat().node);
            family.add(&labels(pair), is_up && pair.is_promotable());
        }
    });
    let help = "Bytes of WAL that a database's connected standby has yet to replay.";
    out.gauges("pontoon_database_standby_lag_bytes", help, |family| {
        for pair in &pairs {
            if let Some(bytes) = pair.lag_bytes() {
                family.add(&labels(pair), bytes);
            }
        }
    });
}

fn labels(pair: &PostgresPair) -> [(&str, &str); 3] {
    [
        ("namespace", text(&pair.metadata.namespace)),
        ("stack", &pair.spec.stack),
        ("name", &pair.spec.database),
    ]
}
