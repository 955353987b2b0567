//! `docker update` and `docker rename`.

use std::sync::Arc;

use http::{Response, StatusCode};
use pontoon_docker_types::call::DockerCall;
use pontoon_docker_types::error::{DockerError, DockerResult};
use pontoon_docker_types::respond;
use pontoon_engine::containers::{self, DockerContainer, HostConfig, check_name};
use pontoon_http::Body;
use serde_json::{Value, json};

use super::create::check_host;
use super::refused;
use crate::server::DockerServer;

/// The fields that can be changed, besides `PidsLimit`. Zero keeps the present value.
const RESOURCES: [&str; 7] =
    ["CpuPeriod", "CpuQuota", "CpuShares", "Memory", "MemoryReservation", "MemorySwap", "NanoCpus"];

/// The warning if a running container does not get its new settings in time.
const NOT_APPLIED: &str = "The update has not been applied yet and will be retried; see the events of the container's pod";

/// Changes the limits and the restart policy of a container, also while it runs.
pub(super) async fn update(
    server: &DockerServer,
    call: &mut DockerCall,
    container: &Arc<DockerContainer>,
) -> DockerResult<Response<Body>> {
    let mut body: Value = call.json().await?;
    refused::check(&json!({ "HostConfig": body }))?;

    let apply = |host: &mut Value| {
        change(host, &mut body).map_err(|error| {
            let message = format!("Cannot update container {}: {}", container.id, error.message);
            if error.status == StatusCode::CONFLICT {
                DockerError { message, ..error }
            } else {
                error
            }
        })
    };
    let is_applied = containers::update(&server.engine, container, apply).await?;
    respond::json(&json!({"Warnings": (!is_applied).then_some([NOT_APPLIED])}))
}

/// Applies the changes in a request to a host configuration, and checks the result.
fn change(host: &mut Value, body: &mut Value) -> DockerResult<HostConfig> {
    // This also corrects the case of the field names in `body`.
    let wanted = HostConfig::parse(body)?;
    let present = HostConfig::parse(host)?;
    check_conflicts(&present, &wanted)?;
    for (name, old, new) in [
        ("CpusetCpus", &present.cpuset_cpus, &wanted.cpuset_cpus),
        ("CpusetMems", &present.cpuset_mems, &wanted.cpuset_mems),
    ] {
        if !new.is_empty() && new != old {
            let why = format!("a change of {name} is not supported: create the container again");
            return Err(DockerError::unsupported(why));
        }
    }
    if !wanted.device_requests.is_empty() && wanted.device_requests != present.device_requests {
        let why = "a change of DeviceRequests is not supported: create the container again";
        return Err(DockerError::unsupported(why));
    }
    for name in RESOURCES {
        if let Some(value) = body.get(name).filter(|value| value.as_i64().is_some_and(|n| n != 0)) {
            host[name] = value.clone();
        }
    }
    // Zero means unlimited, and null keeps the present limit.
    if let Some(value) = body.get("PidsLimit").filter(|value| !value.is_null()) {
        host["PidsLimit"] = value.clone();
    }
    if !wanted.restart_policy.name.is_empty() {
        host["RestartPolicy"] = body["RestartPolicy"].clone();
    }
    let host = HostConfig::parse(host)?;
    check_host(&host)?;
    Ok(host)
}

/// Refuses changes that contradict the present configuration, with dockerd's messages.
fn check_conflicts(present: &HostConfig, wanted: &HostConfig) -> DockerResult<()> {
    let (old, new) = (&present.resources, &wanted.resources);
    let has_policy = !["", "no"].contains(&wanted.restart_policy.name.as_str());
    let conflicts = [
        (
            new.nano_cpus > 0 && old.cpu_period > 0,
            "Conflicting options: Nano CPUs cannot be updated as CPU Period has already been set",
        ),
        (
            new.nano_cpus > 0 && old.cpu_quota > 0,
            "Conflicting options: Nano CPUs cannot be updated as CPU Quota has already been set",
        ),
        (
            new.cpu_period > 0 && old.nano_cpus > 0,
            "Conflicting options: CPU Period cannot be updated as NanoCPUs has already been set",
        ),
        (
            new.cpu_quota > 0 && old.nano_cpus > 0,
            "Conflicting options: CPU Quota cannot be updated as NanoCPUs has already been set",
        ),
        (
            new.memory_swap == 0 && (1..new.memory).contains(&old.memory_swap),
            "Memory limit should be smaller than already set memoryswap limit, update the memoryswap at the same time",
        ),
        (
            present.auto_remove && has_policy,
            "Restart policy cannot be updated because AutoRemove is enabled for the container",
        ),
    ];
    let conflict = conflicts.into_iter().find(|(is_met, _)| *is_met);
    conflict.map_or(Ok(()), |(_, why)| Err(DockerError::conflict(why)))
}

pub(super) async fn rename(
    server: &DockerServer,
    call: &DockerCall,
    container: &Arc<DockerContainer>,
) -> DockerResult<Response<Body>> {
    let wanted = call.query.first("name").map(String::as_str).unwrap_or_default();
    if wanted.is_empty() {
        let why = "Neither old nor new names may be empty";
        return Err(DockerError::bad_request(why));
    }
    let old = container.read(|record| record.name.clone());
    if wanted.trim_start_matches('/') == old {
        let why = "Renaming a container with the same name as its current name";
        return Err(DockerError::bad_request(why));
    }
    let shown = format!("/{}", wanted.trim_start_matches('/'));
    let allocating = |error: DockerError| {
        let message = format!("Error when allocating new name: {}", error.message);
        DockerError { message, ..error }
    };
    let name = check_name(&shown).map_err(allocating)?;
    containers::rename(&server.engine, container, name).await.map_err(allocating)?;
    Ok(respond::empty(StatusCode::NO_CONTENT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_client_leaves_out_stays() {
        let policy = json!({"Name": "on-failure", "MaximumRetryCount": 3});
        let mut host = json!({
            "Memory": 8_000_000, "MemorySwap": -1, "PidsLimit": 5, "RestartPolicy": policy,
        });
        let mut body = json!({
            "memory": 9_000_000, "CpuShares": 0, "PidsLimit": null, "RestartPolicy": {"Name": ""},
        });
        change(&mut host, &mut body).unwrap();
        let expected = json!({
            "Memory": 9_000_000, "MemorySwap": -1, "PidsLimit": 5, "RestartPolicy": policy,
        });
        assert_eq!(host, expected);
        let mut body = json!({"PidsLimit": 0, "RestartPolicy": {"Name": "always"}});
        let host = change(&mut host, &mut body).unwrap();
        assert_eq!((host.resources.pids_limit, host.restart_policy.maximum_retry_count), (0, 0));
    }

    #[test]
    fn a_container_can_get_its_first_limit() {
        for body in [json!({"Memory": 8_000_000}), json!({"Memory": 8_000_000, "MemorySwap": -1})] {
            let host = change(&mut json!({"Memory": 0, "MemorySwap": 0}), &mut body.clone());
            assert_eq!(host.unwrap().resources.memory, 8_000_000, "{body}");
        }
    }

    #[test]
    fn contradictions_are_refused_with_dockers_texts() {
        let (conflict, invalid) = (StatusCode::CONFLICT, StatusCode::BAD_REQUEST);
        for (host, body, status, message) in [
            (json!({"NanoCpus": 1}), json!({"CpuQuota": 5000}), conflict, "CPU Quota cannot be"),
            (json!({"CpuPeriod": 1}), json!({"NanoCpus": 1}), conflict, "as CPU Period has"),
            (
                json!({"Memory": 7_000_000, "MemorySwap": 8_000_000}),
                json!({"Memory": 9_000_000}),
                conflict,
                "update the memoryswap at the same time",
            ),
            (
                json!({"AutoRemove": true}),
                json!({"RestartPolicy": {"Name": "always"}}),
                conflict,
                "because AutoRemove is enabled",
            ),
            (json!({}), json!({"MemorySwap": 9_000_000}), invalid, "always set the Memory limit"),
            (json!({}), json!({"CpusetCpus": "0"}), StatusCode::NOT_IMPLEMENTED, "CpusetCpus"),
            (json!({}), json!({"CpuQuota": 999}), invalid, "quota can not be less than 1ms"),
            (json!({}), json!({"Memory": 1}), invalid, "Minimum memory limit allowed is 6MB"),
        ] {
            let error = change(&mut host.clone(), &mut body.clone()).unwrap_err();
            assert_eq!(error.status, status, "{}", error.message);
            assert!(error.message.contains(message), "{}", error.message);
        }
    }
}
