//! The scheduler's snapshot for `fit`. It takes long to make, so all tabs share one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pontoon_controllers::placement::pressure_exemptions;
use pontoon_controllers::volumes::prepare_scheduling;
use pontoon_index::row::Row;
use pontoon_manager::view::View;
use pontoon_scheduler::ClusterSnapshot;

use super::fit;
use super::query::Subject;

/// Work for tabs is followed by a rest of so many times its length.
pub(super) const REST_FACTOR: u32 = 50;
/// How long a snapshot is kept after its rest.
const KEPT: Duration = Duration::from_secs(20);

/// The versions of the tables that rows of `fit` depend on.
pub(super) type Versions = [u64; 3];

struct Made {
    snapshot: ClusterSnapshot,
    versions: Versions,
    rested: Instant,
}

#[derive(Default)]
pub(super) struct SharedSnapshot(Mutex<Option<Made>>);

impl SharedSnapshot {
    /// The rows of a pod, and the versions that they are of, which are older while the snapshot
    /// rests. The view is locked only to copy references, and to read the pod's claims.
    pub(super) fn rows(
        &self,
        view: &View,
        subject: &Subject,
        versions: Versions,
    ) -> (Vec<Arc<Row>>, Versions) {
        let pod = fit::pending_pod(&view.read(), &subject.namespace, &subject.name);
        let Some(pod) = pod else { return (Vec::new(), versions) };
        let mut made = self.0.lock();
        made.take_if(|made| made.versions != versions && made.rested <= Instant::now());
        let made = made.get_or_insert_with(|| {
            let (start, inputs) = (Instant::now(), fit::Inputs::of(&view.read()));
            let snapshot = inputs.snapshot();
            Made { snapshot, versions, rested: start + start.elapsed() * REST_FACTOR }
        });
        let pods = std::slice::from_ref(&pod);
        prepare_scheduling(&view.read(), &mut made.snapshot, pods);
        made.snapshot.set_pressure_exemptions(pressure_exemptions(&view.read(), pods));
        (fit::rows(&made.snapshot, &pod), made.versions)
    }

    /// Frees the memory of an old one. It does not wait for one that is in use.
    pub(super) fn expire(&self) {
        if let Some(mut made) = self.0.try_lock() {
            made.take_if(|made| made.rested.elapsed() > KEPT);
        }
    }
}
