//! IP address management: a bitmap of the node's pod range, rebuilt from the running pods after a
//! restart.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use thiserror::Error;

/// The prefix length of the largest supported range, which has 65,536 addresses.
const PREFIX_MIN: u8 = 16;
/// The prefix length of the smallest supported range, which has room for five pods.
const PREFIX_MAX: u8 = 29;

/// The owner of the probe endpoint's address, which is the highest that is free.
pub(crate) const PROBE_OWNER: &str = "probe";
/// The owner of the self-test's address, which is the highest free one after the probe endpoint's.
/// So the test doesn't change which addresses pods get.
pub(crate) const SELF_TEST_OWNER: &str = "self-test";

/// Why a pod got no address.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum IpamError {
    #[error("all {0} addresses of the node's pod range {1} are in use")]
    Exhausted(usize, Ipv4Net),
    #[error("the node's pod range {0} is not supported: its prefix length must be from 16 to 29")]
    BadRange(Ipv4Net),
}

/// The addresses of a pod range and their owners. The first host address is the bridge's; the
/// network and broadcast addresses are reserved.
#[derive(Debug)]
pub(crate) struct Ipam {
    range: Ipv4Net,
    /// A bit for each address of the range.
    used: Vec<u64>,
    /// The addresses by owner, which is a pod's uid.
    owners: BTreeMap<String, Ipv4Addr>,
    /// The number of the address at which the next search starts, so that a released address is not
    /// reused immediately.
    next: u32,
    /// The owners that addresses had before this daemon started, by the addresses' numbers. The
    /// NetworkPolicies of other nodes may still take an address for its former owner.
    former: BTreeMap<u32, BTreeSet<String>>,
}

impl Ipam {
    pub(crate) fn new(range: Ipv4Net) -> Result<Self, IpamError> {
        let range = range.trunc();
        if !(PREFIX_MIN..=PREFIX_MAX).contains(&range.prefix_len()) {
            return Err(IpamError::BadRange(range));
        }
        let size = 1_usize << (32 - range.prefix_len());
        let used = vec![0; size.div_ceil(64)];
        let (owners, former) = Default::default();
        let mut ipam = Self { range, used, owners, next: 0, former };
        let (network, bridge, broadcast) = (0, 1, ipam.size() - 1);
        for reserved in [network, bridge, broadcast] {
            ipam.mark_used(reserved);
        }
        Ok(ipam)
    }

    /// The bridge's address.
    pub(crate) fn gateway(&self) -> Ipv4Addr {
        self.address_at(1)
    }

    pub(crate) fn range(&self) -> Ipv4Net {
        self.range
    }

    /// The address of `owner`, if it has one.
    pub(crate) fn address(&self, owner: &str) -> Option<Ipv4Addr> {
        self.owners.get(owner).copied()
    }

    /// The addresses by owner.
    pub(crate) fn owners(&self) -> &BTreeMap<String, Ipv4Addr> {
        &self.owners
    }

    /// Allocates an address for `owner`, or returns the one it has.
    pub(crate) fn allocate(&mut self, owner: &str) -> Result<Ipv4Addr, IpamError> {
        if let Some(address) = self.address(owner) {
            return Ok(address);
        }
        let number = match owner {
            PROBE_OWNER => (0..self.size()).rfind(|number| !self.is_used(*number)),
            SELF_TEST_OWNER => (0..self.size() - 2)
                .rfind(|number| !self.is_used(*number) && !self.former.contains_key(number)),
            _ => self.former_number(owner).or_else(|| self.next_free()),
        };
        let Some(number) = number else {
            return Err(IpamError::Exhausted(self.owners.len(), self.range));
        };
        self.former.remove(&number);
        self.mark_used(number);
        let address = self.address_at(number);
        self.owners.insert(owner.to_owned(), address);
        Ok(address)
    }

    /// The free address that `owner` had before, unless another one may have had it, too.
    fn former_number(&self, owner: &str) -> Option<u32> {
        let mut own = self.former.iter().filter(|(_, all)| all.len() == 1 && all.contains(owner));
        own.find(|(number, _)| !self.is_used(**number)).map(|(number, _)| *number)
    }

    /// Advances the search to a free address. Its first round skips those of former owners.
    fn next_free(&mut self) -> Option<u32> {
        let size = self.size();
        let mut found =
            (self.next..size).find(|n| !self.is_used(*n) && !self.former.contains_key(n));
        if found.is_none() {
            self.former.clear();
            found = (0..size).find(|n| !self.is_used(*n));
        }
        self.next = found? + 1;
        found
    }

    /// Notes that `owner` had this address before this daemon started. It gets it again, and others
    /// only after all other addresses were given out.
    pub(crate) fn remember(&mut self, owner: &str, address: Ipv4Addr) {
        if let Some(number) = self.number_of(address) {
            self.former.entry(number).or_default().insert(owner.to_owned());
        }
    }

    /// Reserves `address` for `owner` after a restart. False if the address is outside the range or
    /// in use.
    pub(crate) fn adopt(&mut self, owner: &str, address: Ipv4Addr) -> bool {
        if self.address(owner) == Some(address) {
            return true;
        }
        let Some(number) = self.number_of(address) else { return false };
        if self.is_used(number) {
            return false;
        }
        self.mark_used(number);
        self.owners.insert(owner.to_owned(), address);
        true
    }

    /// Releases the address of `owner`, if it has one.
    pub(crate) fn release(&mut self, owner: &str) {
        if let Some(address) = self.owners.remove(owner)
            && let Some(number) = self.number_of(address)
        {
            self.mark_free(number);
        }
    }

    /// The number of addresses.
    fn size(&self) -> u32 {
        1 << (32 - u32::from(self.range.prefix_len()))
    }

    /// The address with this number, counted from the network address.
    fn address_at(&self, number: u32) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(self.range.network()) + number)
    }

    fn number_of(&self, address: Ipv4Addr) -> Option<u32> {
        let contained = self.range.contains(&address);
        contained.then(|| u32::from(address) - u32::from(self.range.network()))
    }

    fn is_used(&self, number: u32) -> bool {
        let (word, bit) = bit_position(number);
        self.used[word] & bit != 0
    }

    fn mark_used(&mut self, number: u32) {
        let (word, bit) = bit_position(number);
        self.used[word] |= bit;
    }

    fn mark_free(&mut self, number: u32) {
        let (word, bit) = bit_position(number);
        self.used[word] &= !bit;
    }
}

/// The index in `used`, and the mask, of the address with this number.
fn bit_position(number: u32) -> (usize, u64) {
    (usize::try_from(number / 64).unwrap_or(usize::MAX), 1 << (number % 64))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::proptest;

    /// The addresses of this range, all free.
    fn range(text: &str) -> Ipam {
        Ipam::new(text.parse().unwrap()).unwrap()
    }

    #[test]
    fn all_addresses_but_three_are_allocated_once() {
        // Eight addresses, of which three are reserved.
        let mut ipam = range("10.244.1.0/29");
        let allocated: BTreeSet<_> =
            (0..5).map(|n| ipam.allocate(&n.to_string()).unwrap()).collect();
        assert_eq!(allocated.first(), Some(&Ipv4Addr::new(10, 244, 1, 2)));
        assert_eq!((allocated.len(), allocated.last()), (5, Some(&Ipv4Addr::new(10, 244, 1, 6))));
        assert!(matches!(ipam.allocate("x"), Err(IpamError::Exhausted(5, _))));
        ipam.release("3");
        assert_eq!(ipam.allocate("x"), Ok(Ipv4Addr::new(10, 244, 1, 5)));
        assert_eq!(ipam.allocate("x"), Ok(Ipv4Addr::new(10, 244, 1, 5)), "the same owner");
    }

    #[test]
    fn a_released_address_is_not_reused_at_once() {
        let mut ipam = range("10.244.1.0/24");
        let first = ipam.allocate("a").unwrap();
        ipam.release("a");
        assert_ne!(ipam.allocate("b").unwrap(), first);
    }

    #[test]
    fn the_self_test_does_not_change_the_addresses_of_others() {
        let mut ipam = range("10.244.1.0/24");
        let owners = [SELF_TEST_OWNER, PROBE_OWNER, "a"];
        assert_eq!(owners.map(|one| ipam.allocate(one).unwrap().octets()[3]), [253, 254, 2]);
    }

    #[test]
    fn recovered_pods_keep_their_addresses() {
        let mut ipam = range("10.244.1.0/24");
        let address = Ipv4Addr::new(10, 244, 1, 2);
        assert!(ipam.adopt("a", address) && ipam.adopt("a", address));
        assert!(!ipam.adopt("b", address), "taken");
        assert!(!ipam.adopt("b", Ipv4Addr::new(10, 244, 1, 1)), "the bridge's");
        assert!(!ipam.adopt("b", Ipv4Addr::new(10, 244, 2, 2)), "outside");
        assert_eq!(ipam.allocate("b"), Ok(Ipv4Addr::new(10, 244, 1, 3)));
    }

    #[test]
    fn after_a_reboot_others_get_the_address_of_a_pod_last() {
        let mut ipam = range("10.244.1.0/29");
        for (owner, last) in [("gone", 2), ("back", 3), ("ended", 6), ("later", 6)] {
            ipam.remember(owner, Ipv4Addr::new(10, 244, 1, last));
        }
        let owners = ["new", "later", "back", "fourth", "fifth"];
        assert_eq!(owners.map(|one| ipam.allocate(one).unwrap().octets()[3]), [4, 5, 3, 2, 6]);
    }

    #[test]
    fn too_large_and_too_small_ranges_are_refused() {
        for text in ["10.0.0.0/8", "10.244.1.0/30"] {
            assert!(Ipam::new(text.parse().unwrap()).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn no_address_is_allocated_twice(steps in proptest::collection::vec((0_u8..12, proptest::bool::ANY), 0..200)) {
            let mut ipam = range("10.0.0.0/28");
            // Each step allocates or releases the address of one of twelve pods.
            for (owner, allocates) in steps {
                let owner = owner.to_string();
                if allocates { drop(ipam.allocate(&owner)) } else { ipam.release(&owner) }
                let distinct: BTreeSet<_> = ipam.owners.values().collect();
                assert_eq!(distinct.len(), ipam.owners.len());
                assert!(!distinct.contains(&ipam.gateway()));
            }
        }
    }
}
