//! The protocol version: the format of messages between members, of log entries and of snapshots.
//!
//! A binary supports its own version and that of the previous release. The version in use is
//! replicated state. It is raised when all members support the next one; until then no newer format
//! is sent or written.
//!
//! The files of an older release still open. Their state counts as [`OLDEST_PROTOCOL`] at once.
//! That is safe because no connection is made or accepted below this version, so every quorum that
//! this member is part of supports it.

/// The newest version that this binary supports.
pub const PROTOCOL: u32 = 11;

/// The oldest version that this binary works with: that of the previous release.
pub const OLDEST_PROTOCOL: u32 = 10;

/// The version of a state whose log has never raised it.
pub(crate) const FIRST_PROTOCOL: u32 = 1;

/// The byte for the first protocol version in the handshake between members.
const FIRST_WIRE: u32 = 4;

/// The version to use with a state whose log has raised it to `stored`.
pub(crate) fn in_use(stored: u32) -> u32 {
    stored.max(OLDEST_PROTOCOL)
}

/// The byte for a protocol version in the handshake.
pub(crate) fn to_wire(protocol: u32) -> u8 {
    u8::try_from(FIRST_WIRE - FIRST_PROTOCOL + protocol).unwrap_or(u8::MAX)
}

/// The protocol version for a byte in the handshake.
pub(crate) fn from_wire(version: u8) -> u32 {
    (u32::from(version) + FIRST_PROTOCOL).saturating_sub(FIRST_WIRE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_are_those_that_released_members_send() {
        assert_eq!([10, 11].map(to_wire), [13, 14]);
        assert_eq!([4, 12, 13].map(from_wire), [1, 9, 10]);
    }
}
