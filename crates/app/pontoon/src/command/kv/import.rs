//! `pontoon kv import`. It writes the keys in order, many in each transaction, because a request
//! costs round trips and a write to the managers' disks.

use std::path::Path;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use serde_json::json;

use super::{EXPORT_MAX, is_json_or_yaml, parse_export, put, read_limited};
use crate::cli::OutputFormat;
use crate::command::consul::ConsulClient;
use crate::output;

/// Consul's limit on the operations of a transaction.
const BATCH_KEYS_MAX: usize = 64;
/// A request may have 512 KiB, and JSON takes up to six bytes for one.
const BATCH_BYTES_MAX: usize = 80 << 10;

/// A key with its flags and its value.
type Entry = (String, u64, Vec<u8>);

pub(super) async fn run(
    consul: &ConsulClient,
    output: OutputFormat,
    file: &str,
) -> anyhow::Result<()> {
    let file = file.strip_prefix('@').unwrap_or(file);
    let bytes = read_limited(Path::new(file), EXPORT_MAX)?;
    let entries = parse_export(&bytes).with_context(|| format!("import {file}"))?;

    let mut rest = entries.as_slice();
    while !rest.is_empty() {
        let (batch, later) = rest.split_at(batch_length(rest));
        write(consul, batch).await?;
        for (key, ..) in batch.iter().filter(|_| !is_json_or_yaml(output)) {
            output::print_line(&format!("Imported: {key}"))?;
        }
        rest = later;
    }

    let keys = Vec::from_iter(entries.iter().map(|(key, ..)| key));
    if is_json_or_yaml(output) { output::print_document(output, &json!(keys)) } else { Ok(()) }
}

/// How many of the first entries go into one request. That is at least one.
fn batch_length(entries: &[Entry]) -> usize {
    let mut bytes = 0;
    let fits = |(key, _, value): &&Entry| {
        bytes += key.len() + value.len();
        bytes <= BATCH_BYTES_MAX
    };
    entries.iter().take(BATCH_KEYS_MAX).take_while(fits).count().max(1)
}

async fn write(consul: &ConsulClient, batch: &[Entry]) -> anyhow::Result<()> {
    // The largest values don't fit into a transaction.
    if let [(key, flags, value)] = batch {
        return put(consul, key, &format!("flags={flags}"), value.clone()).await;
    }

    let operations = Vec::from_iter(batch.iter().map(|(key, flags, value)| {
        json!({"KV": {"Verb": "set", "Key": key, "Flags": flags, "Value": STANDARD.encode(value)}})
    }));
    let action = || format!("import {} keys, starting with {:?}", batch.len(), batch[0].0);
    let response = consul.request(Method::PUT, "/v1/txn", serde_json::to_vec(&operations)?).await;
    let status = response.with_context(action)?.status;
    ensure!(status.is_success(), "{}: the server returned {status}", action());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_stays_within_the_limits_of_a_transaction() {
        let length = |sizes: &[usize]| {
            let entries = sizes.iter().map(|size| ("k".to_owned(), 0, vec![0; *size]));
            batch_length(&Vec::from_iter(entries))
        };

        assert_eq!(length(&[1; 100]), BATCH_KEYS_MAX);
        assert_eq!(length(&[1, 1, BATCH_BYTES_MAX, 1]), 2);
        assert_eq!(length(&[BATCH_BYTES_MAX, 1]), 1);
    }
}
