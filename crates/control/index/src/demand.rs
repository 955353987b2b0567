//! Who uses the index, which decides how much of its work is done.

use tokio::sync::watch;

/// What a reader needs. Each need includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// Rows that are at most a few seconds old.
    Objects,
    /// Also the sites that answer with errors, for which the nodes are asked.
    Counters,
    /// Each change at once, because somebody watches.
    Live,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Demand {
    /// How many readers have each [`Need`].
    pub readers: [usize; 3],
    /// How often a reader has asked for the rows as they are now.
    pub requests: u64,
}

impl Demand {
    pub(crate) fn has(&self, need: Need) -> bool {
        self.readers[need as usize..].iter().any(|readers| *readers > 0)
    }
}

/// How long work goes on after its last user. A tab closes its stream whenever it asks for other rows.
const LINGER: std::time::Duration = std::time::Duration::from_secs(30);

/// Runs endless work whenever it is wanted. Returns when the index is gone.
pub(crate) async fn during<F: Future<Output = ()>>(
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
