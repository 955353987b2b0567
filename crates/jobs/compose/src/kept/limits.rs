//! The resource limits that users set with options instead of a Compose file. Pure.

use pontoon_docker_types::spec::TaskResources;
use pontoon_go_compat::size::parse_binary;
use pontoon_stack_types::{LimitOptions, ScaledLimit, ServiceLimits};

use crate::units;

/// Docker's minimum.
const MEMORY_MIN: i64 = 6 << 20;
/// The kernel's smallest quota is a hundredth of a CPU.
const NANO_CPUS: std::ops::RangeInclusive<i64> = 10_000_000..=1_024_000_000_000;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum LimitError {
    #[error("{0:?} is not a size such as 512m or 2g")]
    InvalidSize(String),
    #[error("a memory limit of {0} is below the minimum of 6m; use a size such as 512m or 2g")]
    TooLittleMemory(String),
    #[error("{0:?} is not a number of CPUs from 0.01 to 1024, such as 0.5 or 2")]
    InvalidCpus(String),
    #[error(
        "the {0} limit would be below the reservation in the Compose file; choose a higher limit, \
         or lower the reservation"
    )]
    BelowReservation(&'static str),
}

/// The bytes of a `--memory` option. 0 means no limit.
pub(crate) fn memory_limit(text: &str) -> Result<i64, LimitError> {
    // Also as Kubernetes writes it: `1Gi`.
    match parse_binary(text.strip_suffix('i').unwrap_or(text)) {
        Some(bytes @ (0 | MEMORY_MIN..)) => Ok(bytes),
        Some(_) => Err(LimitError::TooLittleMemory(text.to_owned())),
        None => Err(LimitError::InvalidSize(text.to_owned())),
    }
}

fn cpu_limit(text: &str) -> Result<i64, LimitError> {
    let nanos = units::cpus(text).filter(|nanos| *nanos == 0 || NANO_CPUS.contains(nanos));
    nanos.ok_or_else(|| LimitError::InvalidCpus(text.to_owned()))
}

/// The values of valid [`LimitOptions`]. 0 means no limit, and `None` that the option is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    pub(super) memory_bytes: Option<i64>,
    nano_cpus: Option<i64>,
}

impl Limits {
    /// # Errors
    /// If a value is malformed, or no container can run with it.
    pub fn parse(options: &LimitOptions) -> Result<Self, LimitError> {
        Ok(Self {
            memory_bytes: options.memory.as_deref().map(memory_limit).transpose()?,
            nano_cpus: options.cpus.as_deref().map(cpu_limit).transpose()?,
        })
    }

    /// The limits that `pontoon scale` keeps for a service whose files declare these resources.
    pub(super) fn added_to(
        self,
        earlier: ServiceLimits,
        declared: &TaskResources,
    ) -> Result<ServiceLimits, LimitError> {
        let set = |earlier: Option<ScaledLimit>, value: Option<i64>, declared: i64| match value {
            Some(value) => (value != declared).then_some(ScaledLimit { value, declared }),
            None => earlier,
        };
        let TaskResources { limits, reservations, .. } = declared;
        let result = ServiceLimits {
            memory_bytes: set(earlier.memory_bytes, self.memory_bytes, limits.memory_bytes),
            nano_cpus: set(earlier.nano_cpus, self.nano_cpus, limits.nano_cpus),
        };
        for (name, limit, reserved) in [
            ("memory", result.memory_bytes, reservations.memory_bytes),
            ("CPU", result.nano_cpus, reservations.nano_cpus),
        ] {
            if limit.is_some_and(|limit| !covers(limit, reserved)) {
                return Err(LimitError::BelowReservation(name));
            }
        }
        Ok(result)
    }
}

fn covers(limit: ScaledLimit, reserved: i64) -> bool {
    limit.value == 0 || limit.value >= reserved
}

/// Drops each limit that the files have changed, or that is now below their reservation.
pub(super) fn expire(scaled: &mut ServiceLimits, declared: &TaskResources) {
    let TaskResources { limits, reservations, .. } = declared;
    for (limit, declared, reserved) in [
        (&mut scaled.memory_bytes, limits.memory_bytes, reservations.memory_bytes),
        (&mut scaled.nano_cpus, limits.nano_cpus, reservations.nano_cpus),
    ] {
        *limit = limit.filter(|limit| limit.declared == declared && covers(*limit, reserved));
    }
}

pub(super) fn apply(scaled: ServiceLimits, resources: &mut TaskResources) {
    if let Some(limit) = scaled.memory_bytes {
        resources.limits.memory_bytes = limit.value;
        // Swap can only be limited together with memory.
        resources.swap_bytes = resources.swap_bytes.filter(|_| limit.value > 0);
    }
    if let Some(limit) = scaled.nano_cpus {
        resources.limits.nano_cpus = limit.value;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_limits_that_a_container_can_run_with_are_valid() {
        for text in ["512M", "512m", "512Mi", "512MiB", "0.5g"] {
            assert_eq!(memory_limit(text), Ok(512 << 20), "{text}");
        }
        assert_eq!(memory_limit("0"), Ok(0));
        for text in ["512", "1m", "-1g", "", "lots"] {
            assert!(memory_limit(text).is_err(), "{text}");
        }

        assert_eq!(cpu_limit("0.5"), Ok(500_000_000));
        assert_eq!(cpu_limit("0"), Ok(0));
        for text in ["0.001", "-1", "500m", "5000", ""] {
            assert!(cpu_limit(text).is_err(), "{text}");
        }
    }
}
