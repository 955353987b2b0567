//! Limits sign-ins. Anybody can make up a code, which costs a request to the issuer, and each of the
//! issuer's users can sign in in a loop, which costs a write to the store.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

const PLACES: usize = 16;
const PLACES_OF_ADDRESS: usize = 4;
/// With more sign-ins of an address, the next is refused at once. Those that wait hold connections.
const SIGN_INS_OF_ADDRESS_MAX: usize = 16;
/// How long a place stays taken at least.
const HOLD: Duration = Duration::from_secs(1);
/// How long a sign-in waits for a place.
const WAIT: Duration = Duration::from_secs(10);

/// The places of a manager. Clients without a known address count as one.
pub(super) struct Places {
    all: Arc<Semaphore>,
    by_address: Mutex<HashMap<Option<IpAddr>, Weak<Semaphore>>>,
}

/// A place is free again when this is dropped, and [`HOLD`] has passed.
pub(super) type Place = Arc<[OwnedSemaphorePermit; 2]>;

impl Places {
    pub(super) fn new() -> Self {
        Self { all: Arc::new(Semaphore::new(PLACES)), by_address: Mutex::default() }
    }

    /// Waits for a place; `None` if none becomes free in time.
    pub(super) async fn take(&self, client: Option<IpAddr>) -> Option<Place> {
        let of_address = self.of_address(client);
        if Arc::strong_count(&of_address) > SIGN_INS_OF_ADDRESS_MAX {
            return None;
        }
        let both = async {
            let own = of_address.acquire_owned().await.ok()?;
            Some(Arc::new([own, Arc::clone(&self.all).acquire_owned().await.ok()?]))
        };
        let place = timeout(WAIT, both).await.ok()??;
        let held = Arc::clone(&place);
        tokio::spawn(async move {
            sleep(HOLD).await;
            drop(held);
        });
        Some(place)
    }

    fn of_address(&self, client: Option<IpAddr>) -> Arc<Semaphore> {
        let mut all = self.by_address.lock();
        all.get(&client).and_then(Weak::upgrade).unwrap_or_else(|| {
            all.retain(|_, places| places.strong_count() > 0);
            let places = Arc::new(Semaphore::new(PLACES_OF_ADDRESS));
            all.insert(client, Arc::downgrade(&places));
            places
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::join_all;

    use super::{IpAddr, PLACES_OF_ADDRESS, Places, SIGN_INS_OF_ADDRESS_MAX};

    #[tokio::test(start_paused = true)]
    async fn an_address_that_has_used_its_places_waits_and_others_do_not() {
        let places = Places::new();
        let take = |last: u8| places.take(Some(IpAddr::from([192, 0, 2, last])));
        for _ in 0..PLACES_OF_ADDRESS {
            assert!(take(1).now_or_never().flatten().is_some());
        }
        assert!(take(1).now_or_never().is_none());
        assert!(take(2).now_or_never().flatten().is_some());
        let all = join_all((0..SIGN_INS_OF_ADDRESS_MAX).map(|_| take(1).map(|one| one.is_some())));
        let served = all.await.into_iter().filter(|is_served| *is_served).count();
        assert_eq!(served, SIGN_INS_OF_ADDRESS_MAX - PLACES_OF_ADDRESS);
    }
}
