//! Runs a connection to a backend: in a task of its own, and in that of a response which is ready
//! for more of its body.
//!
//! So a large body passes through one buffer while that is in the CPU's cache, and small chunks
//! that have arrived together leave in one write.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker};

use futures::FutureExt;
use futures::future::LocalBoxFuture;

/// Does not keep the connection open: its task owns it.
pub(crate) struct Driver(Weak<RefCell<Driven>>);

struct Driven {
    /// `None` after its end.
    connection: Option<LocalBoxFuture<'static, ()>>,
    task: Waker,
}

impl Driver {
    /// Also returns the future for the connection's task.
    pub(crate) fn new(connection: LocalBoxFuture<'static, ()>) -> (Self, impl Future<Output = ()>) {
        let driven = Driven { connection: Some(connection), task: Waker::noop().clone() };
        let driven = Rc::new(RefCell::new(driven));
        let driver = Self(Rc::downgrade(&driven));

        let task = poll_fn(move |cx| {
            let mut driven = driven.borrow_mut();
            driven.task.clone_from(cx.waker());
            driven.poll()
        });
        (driver, task)
    }

    /// Lets the connection do now what its task would do at its next turn.
    pub(crate) fn advance(&self) {
        let Some(driven) = self.0.upgrade() else { return };
        let mut driven = driven.borrow_mut();
        if driven.poll().is_ready() {
            driven.task.wake_by_ref();
        }
    }
}

impl Driven {
    /// Whoever polls, the connection wakes its own task, and so goes on without the response.
    fn poll(&mut self) -> Poll<()> {
        let mut cx = Context::from_waker(&self.task);
        self.connection.take_if(|connection| connection.poll_unpin(&mut cx).is_ready());
        if self.connection.is_some() { Poll::Pending } else { Poll::Ready(()) }
    }
}
