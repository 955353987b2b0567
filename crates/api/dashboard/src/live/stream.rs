//! The lines of one tab. The next is computed only when the client has taken the last, so a slow
//! client gets fewer lines, and nothing waits for it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use jiff::Timestamp;
use tokio::time::{Instant, sleep_until, timeout};

use super::hub::Seat;
use super::shared_snapshot::REST_FACTOR;
use super::sight::Access;
use super::tab::{Line, Tab};
use super::window::Scene;
use crate::endpoint::Permissions;

/// The pause after a line, which is longer if it was expensive or large.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(5);
const BYTES_PER_SECOND: f64 = 48_000.0;
/// Without a line for so long, one is sent that has only the time. It is also how often permissions
/// are asked for, and managers and samples while no row changes.
const BEAT: Duration = Duration::from_millis(900);
/// How long the first line waits for the index.
const FIRST_WAIT: Duration = Duration::from_millis(2_500);

struct Updates {
    seat: Seat,
    permissions: Arc<dyn Permissions>,
    tab: Tab,
    /// What the user may list, and when that was asked.
    access: Option<(Access, Instant)>,
    /// `None` before the first line.
    not_before: Option<Instant>,
}

pub(super) fn lines(
    seat: Seat,
    permissions: Arc<dyn Permissions>,
    tab: Tab,
) -> BoxStream<'static, Bytes> {
    let updates =
        stream::unfold(Updates { seat, permissions, tab, access: None, not_before: None }, next)
            .boxed();
    let with_beats = stream::unfold((updates, true), |(mut updates, is_first)| async move {
        let line = match is_first {
            true => updates.next().await?,
            false => match timeout(BEAT, updates.next()).await {
                Ok(line) => line?,
                Err(_) => encode(&Line { at: Timestamp::now().as_second(), ..Line::default() }),
            },
        };
        Some((line, (updates, false)))
    });
    with_beats.boxed()
}

fn encode(line: &Line) -> Bytes {
    let mut json = serde_json::to_vec(line).expect("rows become JSON");
    json.push(b'\n');
    json.into()
}

/// The next line that has news; `None` if the manager stops.
async fn next(mut updates: Updates) -> Option<(Bytes, Updates)> {
    loop {
        let tables = &mut updates.seat.reader.tables;
        let has_ended = match updates.not_before {
            None => {
                let built = tables.wait_for(|tables| tables.generation > 0);
                matches!(timeout(FIRST_WAIT, built).await, Ok(Err(_)))
            }
            Some(not_before) => {
                sleep_until(not_before).await;
                matches!(timeout(BEAT, tables.changed()).await, Ok(Err(_)))
            }
        };
        if has_ended {
            return None;
        }
        let turn = updates.seat.turn().await?;
        let work = pontoon_blocking::spawn(move || {
            let line = updates.update();
            drop(turn);
            (line, updates)
        });
        let line;
        (line, updates) = work.await.ok()?;
        if let Some(line) = line {
            return Some((line, updates));
        }
    }
}

impl Updates {
    fn update(&mut self) -> Option<Bytes> {
        let (start, source) = (Instant::now(), Arc::clone(self.seat.source()));
        let tables = self.seat.reader.tables.borrow_and_update().clone();
        let samples = self.seat.sampler.samples.borrow().clone();
        self.access.take_if(|(_, asked)| asked.elapsed() >= BEAT);
        let ask = || (self.tab.access(&*self.permissions, &tables), start);
        let (access, managers) = (&self.access.get_or_insert_with(ask).0, source.managers());
        let scene = Scene { tables: &tables, access, samples: &samples, managers: &managers };
        // It rests by itself, and does not delay the other lists.
        let before_fit = Instant::now();
        self.tab.update_fit(scene, self.seat.view(), self.seat.snapshot());
        let start = start + before_fit.elapsed();
        let line = self.tab.update(scene, Timestamp::now().as_second()).map(|line| encode(&line));
        self.seat.sampler.wishes(|wishes| self.tab.wish(wishes));
        let sent = line.as_ref().filter(|_| self.not_before.is_some()).map_or(0, Bytes::len);
        let pause = Duration::from_secs_f64(sent as f64 / BYTES_PER_SECOND)
            .max(start.elapsed() * REST_FACTOR);
        self.not_before = Some(Instant::now() + pause.clamp(PAUSE_MIN, PAUSE_MAX));
        line
    }
}
