//! When each Service was last used, from which the leader learns that a stack is idle. A backend
//! takes the shared lock at most twice in a sweep, and nothing is recorded until somebody has asked.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pontoon_routes::table::RouteTable;

/// `NAMESPACE/NAME` of the Service behind a backend.
pub(crate) fn service_of(backend: &str) -> &str {
    backend.split_once(':').map_or(backend, |(service, _)| service)
}

/// What all workers have noted.
#[derive(Default)]
pub(crate) struct SharedUsage(Mutex<Option<Record>>);

struct Record {
    since: Instant,
    /// By backend.
    used_at: HashMap<String, Instant>,
}

impl SharedUsage {
    fn note(&self, backend: &str) {
        if let Some(record) = &mut *self.0.lock() {
            record.used_at.insert(backend.to_owned(), Instant::now());
        }
    }

    /// For how long these Services are known to have had no open request.
    pub(crate) fn idle_time(&self, services: &[String]) -> Duration {
        let mut record = self.0.lock();
        let record =
            record.get_or_insert_with(|| Record { since: Instant::now(), used_at: HashMap::new() });

        let is_asked = |backend: &str| services.iter().any(|name| name == service_of(backend));
        let uses = record.used_at.iter().filter(|(backend, _)| is_asked(backend));
        uses.map(|(_, time)| *time).max().unwrap_or(record.since).elapsed()
    }

    /// Forgets the backends that have left the table.
    pub(crate) fn follow(&self, table: &RouteTable) {
        let mut record = self.0.lock();
        if let Some(record) = &mut *record
            && record.used_at.len() > 2 * table.backends.len()
        {
            record.used_at.retain(|backend, _| table.backends.contains_key(backend));
        }
    }
}

/// The use of a backend by one worker. It outlives changes of the table, as long requests do.
pub(crate) struct BackendUsage {
    name: String,
    open: Cell<usize>,
    /// Whether a request was open at the last sweep, or has begun since.
    is_noted: Cell<bool>,
}

impl BackendUsage {
    pub(crate) fn begin(self: &Rc<Self>, shared: &SharedUsage) -> OpenRequest {
        if !self.is_noted.replace(true) {
            shared.note(&self.name);
        }
        self.open.set(self.open.get() + 1);
        OpenRequest(self.clone())
    }
}

/// Keeps a backend in use until it is dropped.
pub(crate) struct OpenRequest(Rc<BackendUsage>);

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.0.open.set(self.0.open.get() - 1);
    }
}

/// The backends that a worker has used, by their names.
#[derive(Default)]
pub(crate) struct WorkerUsage(RefCell<HashMap<String, Rc<BackendUsage>>>);

impl WorkerUsage {
    pub(crate) fn of(&self, backend: &str) -> Rc<BackendUsage> {
        let new = |name: &String| {
            let (open, is_noted) = Default::default();
            Rc::new(BackendUsage { name: name.clone(), open, is_noted })
        };
        self.0.borrow_mut().entry(backend.to_owned()).or_insert_with_key(new).clone()
    }

    pub(crate) fn sweep(&self, shared: &SharedUsage) {
        self.0.borrow_mut().retain(|name, usage| {
            if usage.is_noted.replace(usage.open.get() > 0) {
                shared.note(name);
            }
            Rc::strong_count(usage) > 1
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backend_is_in_use_from_the_start_of_a_request_until_the_sweep_after_its_end() {
        let (shared, worker) = (SharedUsage::default(), WorkerUsage::default());
        let was_noted = || shared.0.lock().as_mut().unwrap().used_at.remove("a/web:80").is_some();
        let is_noted_by_sweep = || {
            worker.sweep(&shared);
            was_noted()
        };
        shared.idle_time(&[]);

        let request = worker.of("a/web:80").begin(&shared);
        assert!(was_noted());
        assert_eq!([is_noted_by_sweep(), is_noted_by_sweep()], [true, true]);

        drop(request);
        assert_eq!([is_noted_by_sweep(), is_noted_by_sweep()], [true, false]);
        assert!(worker.0.borrow().is_empty());
    }
}
