//! gRPC checks, by the standard health service (`grpc.health.v1.Health`).

use std::fmt::Display;

use pontoon_http::BoxedStream;
use pontoon_probe::grpc::{self, ServingStatus};

use super::connect;
use crate::catalog::record::CheckStatus;

/// Checks `host:port`, or one service there by `host:port/service`.
pub(super) async fn probe(
    target: &str,
    is_tls: bool,
    skip_verify: bool,
) -> Result<(CheckStatus, String), String> {
    let failed = |error: &dyn Display| format!("gRPC check {target}: {error}");
    let (address, service) = target.split_once('/').unwrap_or((target, ""));
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let stream = connect::tcp(address).await?;
    let stream: BoxedStream = match is_tls {
        true => connect::tls(stream, host, b"h2", skip_verify).await?,
        false => Box::new(stream),
    };
    let base_url = format!("{}://{address}", if is_tls { "https" } else { "http" });
    match grpc::check(stream, &base_url, service, "Consul Health Check").await {
        Ok(ServingStatus::Serving) => {
            Ok((CheckStatus::Passing, format!("gRPC check {target}: success")))
        }
        Ok(status) => Err(failed(&format!("the service is {}", status.name()))),
        Err(error) => Err(failed(&error)),
    }
}
