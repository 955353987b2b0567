//! The verb `watch`: streams events as JSON lines, or as messages of a WebSocket. All watchers
//! share the encoded objects.

use std::collections::VecDeque;
use std::io;

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use http::{Response, StatusCode};
use jiff::Timestamp;
use pontoon_apiserver::{ObjectWatch, WatchEvent};
use pontoon_http::Body;
use pontoon_model::bookkeeping;
use pontoon_model::object::Object;
use pontoon_model::status::Status;
use pontoon_streaming::FeedHandshake;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::accept::{self, ResponseFormat};
use crate::body;
use crate::call::ResourceCall;
use crate::in_flight::InFlightGuard;
use crate::options;
use crate::respond;
use crate::table::{self, TablePrinter};

use super::{feed, read, upgrade};

pub(super) async fn watch(mut call: ResourceCall) -> Result<Response<Body>, Status> {
    let resource = call.target.resource;
    let format = match accept::object_format(&call.headers)? {
        ResponseFormat::Table(version) => {
            let printer = read::table_printer(&call, version)?;
            WatchFormat::Table { printer, needs_columns: true }
        }
        ResponseFormat::Partial(version) => WatchFormat::Partial(version),
        ResponseFormat::Json | ResponseFormat::Yaml | ResponseFormat::Discovery(_) => {
            WatchFormat::Json
        }
    };
    let mut options = options::watch(resource, &call.query)?;
    if let Some(name) = &call.target.name {
        options.fields = Some(options::select_name(options.fields.take(), name)?);
    }
    let is_websocket = call.upgrade.is_some() && upgrade::is_websocket(&call.headers);
    let started = call.objects().watch(resource, call.target.namespace(), options).await;
    let watch = match started {
        // Clients list again after this event. Some, such as kopf, give up on the HTTP status 410.
        Err(status) if status.is_gone() => {
            let event = stream::iter([Ok(error_event(&status))]);
            return if is_websocket { send_messages(call, event) } else { Ok(send_lines(event)) };
        }
        watch => watch?,
    };
    let watch_stream = ObjectWatchStream {
        watch,
        format,
        hides_bookkeeping: call.objects().hides_bookkeeping(),
        pending: VecDeque::new(),
        ended: false,
        shutdown: call.shared.shutdown.clone(),
        _in_flight: call.in_flight.take(),
    };
    if is_websocket {
        return send_messages(call, watch_stream.into_events());
    }
    Ok(send_lines(watch_stream.into_stream()))
}

fn send_lines(chunks: impl Stream<Item = io::Result<Bytes>> + Send + 'static) -> Response<Body> {
    respond::with_type(StatusCode::OK, respond::JSON, body::stream(chunks))
}

fn send_messages(
    mut call: ResourceCall,
    events: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> Result<Response<Body>, Status> {
    let stall = call.stall.take();
    let stalled = async move {
        match stall {
            Some(stall) => stall.begun().await,
            None => std::future::pending().await,
        }
    };
    let accepted = FeedHandshake::for_watch(&call.headers);
    feed::send(accepted, call.upgrade.take(), call.cancellation.clone(), events.take_until(stalled))
}

/// How objects in events are encoded.
enum WatchFormat {
    Json,
    /// In this version of `meta.k8s.io`.
    Partial(&'static str),
    Table {
        printer: TablePrinter,
        /// Set until the column definitions were sent: only the first event has them.
        needs_columns: bool,
    },
}

/// The stream of one watch.
struct ObjectWatchStream {
    watch: ObjectWatch,
    format: WatchFormat,
    hides_bookkeeping: bool,
    /// The rest of the current event.
    pending: VecDeque<Bytes>,
    ended: bool,
    shutdown: CancellationToken,
    _in_flight: Option<InFlightGuard>,
}

impl ObjectWatchStream {
    fn into_stream(self) -> impl Stream<Item = io::Result<Bytes>> + Send {
        stream::unfold(self, |mut watch_stream| async move {
            let chunk = watch_stream.next_chunk().await?;
            Some((Ok(chunk), watch_stream))
        })
    }

    /// The same with each event in one chunk.
    fn into_events(self) -> impl Stream<Item = io::Result<Bytes>> + Send {
        stream::unfold(self, |mut watch_stream| async move {
            let mut event = watch_stream.next_chunk().await?.to_vec();
            for chunk in watch_stream.pending.drain(..) {
                event.extend_from_slice(&chunk);
            }
            Some((Ok(Bytes::from(event)), watch_stream))
        })
    }

    async fn next_chunk(&mut self) -> Option<Bytes> {
        loop {
            if let Some(chunk) = self.pending.pop_front() {
                return Some(chunk);
            }
            if self.ended {
                return None;
            }
            let next = self.shutdown.run_until_cancelled(self.watch.next()).await;
            match next.flatten()? {
                Ok(event) => self.add_event(&event),
                Err(status) => self.add_error(&status),
            }
        }
    }

    fn add_event(&mut self, event: &WatchEvent) {
        let (head, object): (&'static [u8], &Object) = match event {
            WatchEvent::Added(object) => (br#"{"type":"ADDED","object":"#, object),
            WatchEvent::Modified(object) => (br#"{"type":"MODIFIED","object":"#, object),
            WatchEvent::Deleted(object) => (br#"{"type":"DELETED","object":"#, object),
            WatchEvent::Bookmark(object) => (br#"{"type":"BOOKMARK","object":"#, object),
        };
        let hidden = self.hides_bookkeeping.then(|| bookkeeping::hide(object.clone()));
        let object = hidden.as_ref().unwrap_or(object);
        self.pending.push_back(Bytes::from_static(head));
        match &mut self.format {
            WatchFormat::Json => self.pending.push_back(object.json()),
            WatchFormat::Partial(version) => {
                self.pending.extend(table::partial_json(object, version));
            }
            WatchFormat::Table { printer, needs_columns } => {
                let meta = json!({"resourceVersion": object.meta.resource_version.to_string()});
                // A bookmark has a row, too: its annotation marks the end of the initial events.
                let objects = std::slice::from_ref(object);
                let table = if std::mem::take(needs_columns) {
                    printer.table(objects, meta, Timestamp::now())
                } else {
                    printer.table_without_columns(objects, meta, Timestamp::now())
                };
                self.pending.push_back(table.to_string().into());
            }
        }
        self.pending.push_back(Bytes::from_static(b"}\n"));
    }

    /// Adds an ERROR event, which ends the watch.
    fn add_error(&mut self, status: &Status) {
        self.ended = true;
        self.pending.push_back(error_event(status));
    }
}

fn error_event(status: &Status) -> Bytes {
    format!("{}\n", json!({"type": "ERROR", "object": status})).into()
}
