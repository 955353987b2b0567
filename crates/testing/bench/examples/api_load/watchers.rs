//! The time from the request that changes a ConfigMap until the last of its watchers has the event.

use std::time::{Duration, Instant};

use http_body_util::BodyExt;
use hyper::Method;
use hyper::body::Incoming;
use serde_json::Value;
use tokio::sync::mpsc;

use crate::client::{JSON, LoadedServer, Res};
use crate::{PREPARED, config_map};

/// The watches that share a connection, as the informers of one process do.
const PER_CONNECTION: u64 = 50;
/// The pause before each change, in which the server comes to rest.
const PAUSE: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(60);

/// Prints the time of each change, in milliseconds.
pub(crate) async fn run(server: &LoadedServer, count: u64, changes: u64) -> Res<()> {
    let (mut writer, collection) = (server.connect().await?, format!("{PREPARED}/configmaps"));
    let (_, list) = writer.send(Method::GET, &collection, JSON, &Value::Null).await?;
    let list: Value = serde_json::from_slice(&list)?;
    let version = list["metadata"]["resourceVersion"].as_str().ok_or("the list has failed")?;
    let path = format!("{collection}?watch=true&resourceVersion={version}");
    let (sender, mut arrivals) = mpsc::unbounded_channel();
    for first in (0..count).step_by(PER_CONNECTION.try_into()?) {
        let mut client = server.connect().await?;
        for _ in first..count.min(first + PER_CONNECTION) {
            let response = client.open(Method::GET, &path, JSON, &Value::Null).await?;
            if !response.status().is_success() {
                return Err(format!("{path}: {}", response.status()).into());
            }
            tokio::spawn(read_events(response.into_body(), sender.clone()));
        }
    }
    for change in 0..changes {
        tokio::time::sleep(PAUSE).await;
        let object = config_map("o0", u64::from(std::process::id()) * changes + change);
        let sent_at = Instant::now();
        writer.change(Method::PUT, &format!("{collection}/o0"), JSON, &object).await?;
        let mut last = sent_at;
        for _ in 0..count {
            let arrival = tokio::time::timeout(TIMEOUT, arrivals.recv()).await?.flatten();
            last = last.max(arrival.ok_or("a watch has ended")?);
        }
        println!("{:.1}", (last - sent_at).as_secs_f64() * 1e3);
    }
    Ok(())
}

/// Sends the time at which each event is complete, and `None` when the watch ends.
async fn read_events(mut body: Incoming, arrivals: mpsc::UnboundedSender<Option<Instant>>) {
    while let Some(Ok(frame)) = body.frame().await {
        if frame.data_ref().is_some_and(|data| data.ends_with(b"\n")) {
            arrivals.send(Some(Instant::now())).ok();
        }
    }
    arrivals.send(None).ok();
}
