//! Finds `--node` subnets that would open the cluster ports to strangers. Pure.

use ipnet::IpNet;
use pontoon_http::site_check::is_private;

/// A public subnet with a shorter prefix is unlikely to belong to one user.
const IPV4_PREFIX_MIN: u8 = 24;
const IPV6_PREFIX_MIN: u8 = 48;

/// The risk of the first subnet that is too large, and what to do instead.
pub(super) fn describe_risk(subnets: &[IpNet]) -> Option<String> {
    let subnet = subnets.iter().find(|subnet| is_large_and_public(subnet))?;
    Some(format!(
        "--node {subnet} opens the cluster ports to a large range of public addresses. Pass each \
         server's address or a private subnet instead"
    ))
}

fn is_large_and_public(subnet: &IpNet) -> bool {
    let prefix_min = if subnet.addr().is_ipv4() { IPV4_PREFIX_MIN } else { IPV6_PREFIX_MIN };
    let is_all_private = is_private(subnet.network()) && is_private(subnet.broadcast());
    subnet.prefix_len() < prefix_min && !is_all_private
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_public_subnet_is_a_risk() {
        let is_risk = |text: &str| describe_risk(&[text.parse().unwrap()]).is_some();
        for subnet in
            ["0.0.0.0/0", "10.0.0.1/0", "10.0.0.0/7", "203.0.112.0/23", "::/0", "2001::/47"]
        {
            assert!(is_risk(subnet), "{subnet}");
        }
        for subnet in ["203.0.113.0/24", "10.0.0.0/8", "100.64.0.0/10", "fd00::/8", "2001:db8::/48"]
        {
            assert!(!is_risk(subnet), "{subnet}");
        }
    }
}
