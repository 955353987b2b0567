//! Whether this daemon may delete data automatically. After a node was restored from a VM snapshot,
//! data that looks outdated may be the newest there is. The `rewind` crate detects that, and sets
//! the state here. The state is global because a process runs one node.

use std::sync::LazyLock;

use tokio::sync::{Notify, watch};

/// The error message for a command that would delete held data.
pub const HELD_MESSAGE: &str = "deletions are on hold because a node was restored from a VM \
                                snapshot; see `pontoon problems`, then run `pontoon node \
                                resume-deletions`";

static STATE: LazyLock<watch::Sender<State>> = LazyLock::new(|| watch::Sender::new(State::Allowed));
static RECONNECTED: Notify = Notify::const_new();
static NEW_DATA: Notify = Notify::const_new();

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Allowed,
    /// The node has started or reconnected, and hasn't compared its disk with the store yet.
    Unchecked,
    /// A node was restored, and nobody has resumed deletions yet.
    Held,
}

/// Whether routine cleanup may run, such as retention and expiry.
#[must_use]
pub fn are_allowed() -> bool {
    *STATE.borrow() == State::Allowed
}

/// Whether data must stay even if the disk is full. Code that frees space asks this instead of
/// [`are_allowed`], so that it also works on a node that can't reach a manager.
#[must_use]
pub fn are_held() -> bool {
    *STATE.borrow() == State::Held
}

/// Returns once [`are_allowed`] is true.
pub async fn allowed() {
    drop(subscribe().wait_for(|state| *state == State::Allowed).await);
}

#[must_use]
pub fn subscribe() -> watch::Receiver<State> {
    STATE.subscribe()
}

pub fn set(new: State) {
    STATE.send_if_modified(|state| {
        let old = std::mem::replace(state, new);
        match (old == State::Held, new == State::Held) {
            (false, true) => tracing::warn!("automatic deletions are on hold"),
            (true, false) => tracing::info!("automatic deletions are no longer on hold"),
            _ => {}
        }
        old != new
    });
}

/// Pauses routine cleanup until the next check. Call it before you act on a new stream from a
/// manager, which may have been restored since the last stream.
pub fn note_reconnection() {
    STATE.send_if_modified(|state| {
        let was_allowed = *state == State::Allowed;
        if was_allowed {
            *state = State::Unchecked;
        }
        was_allowed
    });
    RECONNECTED.notify_one();
}

/// Waits for [`note_reconnection`]. Only one task may do so.
pub async fn reconnected() {
    RECONNECTED.notified().await;
}

/// Asks for the node's counter to advance soon, so that a restore to before now is detected.
pub fn note_new_data() {
    NEW_DATA.notify_one();
}

/// Waits for [`note_new_data`]. Only one task may do so.
pub async fn new_data() {
    NEW_DATA.notified().await;
}
