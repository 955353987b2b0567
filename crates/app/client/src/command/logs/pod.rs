//! `pontoon logs` for a single pod, whose log is printed as it is.

use std::io::Write;

use anyhow::Context;
use http::Method;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use pontoon_http::full;
use pontoon_http::percent::encode;

use crate::cli::Logs;
use crate::client::{DaemonClient, error_for_status, request};
use crate::command::resolver::Target;
use crate::output::Stdout;

pub(super) async fn open(
    client: &DaemonClient,
    target: &Target,
    options: &Logs,
) -> anyhow::Result<Incoming> {
    let mut path = format!(
        "/api/v1/namespaces/{}/pods/{}/log?follow={}&previous={}",
        encode(&target.namespace),
        encode(&target.name),
        options.follow,
        options.previous
    );
    if let Some(container) = &options.container {
        path.push_str(&format!("&container={}", encode(container)));
    }
    if let Some(tail) = options.tail {
        path.push_str(&format!("&tailLines={tail}"));
    }

    let response = client.send(request(Method::GET, &path, full(""))?).await?;
    Ok(error_for_status(response).await?.into_body())
}

pub(super) async fn print(mut body: Incoming) -> anyhow::Result<()> {
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame.context("read the log")?.into_data() {
            Stdout.write_all(&data)?;
            Stdout.flush()?;
        }
    }
    Ok(())
}
