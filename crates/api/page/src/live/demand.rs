//! Who uses the index, which decides how much of its work is done.

use tokio::sync::watch;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Demand {
    pub tabs: usize,
    /// Those that do not read the nodes' counters, and those that do.
    pub observers: [usize; 2],
}

impl Demand {
    pub(super) fn has_tabs(&self) -> bool {
        self.tabs > 0
    }

    pub(super) fn reads_counters(&self) -> bool {
        self.has_tabs() || self.observers[1] > 0
    }
}

/// How long work goes on after its last user. A tab closes its stream whenever it asks for other rows.
const LINGER: std::time::Duration = std::time::Duration::from_secs(30);

/// Runs endless work whenever it is wanted. Returns when the hub is gone.
pub(super) async fn during<F: Future<Output = ()>>(
    mut demand: watch::Receiver<Demand>,
    is_wanted: fn(&Demand) -> bool,
    work: impl Fn() -> F,
) {
    while demand.wait_for(is_wanted).await.is_ok() {
        let unwanted = async {
            while demand.wait_for(|demand| !is_wanted(demand)).await.is_ok() {
                let wanted = async { demand.wait_for(is_wanted).await.is_ok() };
                if tokio::time::timeout(LINGER, wanted).await != Ok(true) {
                    return;
                }
            }
        };
        tokio::select! {
            () = work() => {}
            () = unwanted => {}
        }
    }
}
