//! The protocol version: the format of messages between members, of log entries and of snapshots.
//!
//! A binary supports every version up to its own. The version in use is replicated state. It is
//! raised when all members support the next one; until then no newer format is sent or written.

/// The newest version that this binary supports.
pub const PROTOCOL: u32 = 11;

/// The oldest version that this binary works with: that of the previous release.
pub const OLDEST_PROTOCOL: u32 = 10;

/// The oldest version. Every cluster starts with it, and then upgrades.
pub const FIRST_PROTOCOL: u32 = 1;

/// The byte for the first protocol version in the handshake between members.
const FIRST_WIRE: u32 = 4;

/// The byte for a protocol version in the handshake.
pub(crate) fn to_wire(protocol: u32) -> u8 {
    u8::try_from(FIRST_WIRE - FIRST_PROTOCOL + protocol).unwrap_or(u8::MAX)
}

/// The protocol version for a byte in the handshake; `None` if the byte was never used.
pub(crate) fn from_wire(version: u8) -> Option<u32> {
    (u32::from(version) + FIRST_PROTOCOL).checked_sub(FIRST_WIRE).filter(|v| *v >= FIRST_PROTOCOL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_version_is_what_released_members_send() {
        assert_eq!([1, 2, 3, 4, 5, 6].map(to_wire), [4, 5, 6, 7, 8, 9]);
        assert_eq!((from_wire(4), from_wire(5), from_wire(3)), (Some(1), Some(2), None));
    }
}
