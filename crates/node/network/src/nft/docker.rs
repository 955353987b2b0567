//! Rules in `DOCKER-USER`, the chain for user-defined rules, which is evaluated before Docker's own
//! rules. Docker sets the policy of the FORWARD chain to drop. Our rules accept packets that arrive
//! or leave by the pods' devices.

use super::batch::{NftBatch, TableFamily, comment_data};
use super::kernel::{NetfilterSocket, check_name, with_lock};
use super::rule::{PacketEnd, RuleVerdict};
use crate::Result;
use crate::firewall::expression::{self, Expression, PacketField};
use crate::netlink::{NetlinkMessage, attributes, be_u64, nfta, text};
use std::sync::Arc;

use parking_lot::Mutex;

const TABLE: &str = "filter";
const CHAIN: &str = "DOCKER-USER";
/// Size of a device's name in a comparison by `nft`. `iptables` compares only the name and a NUL.
const DEVICE_NAME_SIZE: usize = 16;

/// Our rules in Docker's chain, in the namespace in which this was created, whatever thread calls
/// it. Cheap to clone.
#[derive(Debug, Clone)]
pub struct DockerUser {
    comment: Arc<str>,
    devices: Arc<[String]>,
    kernel: Arc<Mutex<NetfilterSocket>>,
}

/// A rule of Docker's chain.
struct ExistingRule {
    handle: u64,
    /// Whether it has our comment.
    is_ours: bool,
    expressions: Vec<Expression>,
}

impl DockerUser {
    /// Opens the calling thread's namespace. The comment (1 to 60 letters, digits, `-`, `_`)
    /// identifies the rules.
    pub fn new(comment: &str, devices: Vec<String>) -> Result<Self> {
        check_name(comment)?;
        let kernel = Arc::new(Mutex::new(NetfilterSocket::open()?));
        Ok(Self { comment: Arc::from(comment), devices: devices.into(), kernel })
    }

    /// Adds the rules after the administrator's, if Docker's chain exists and lacks them. Returns
    /// whether they were added.
    pub async fn ensure(&self) -> Result<bool> {
        let (comment, devices) = (Arc::clone(&self.comment), Arc::clone(&self.devices));
        with_lock(&self.kernel, "accept pods' packets in Docker's chain", move |kernel| {
            let Some(rules) = list(kernel, &comment)? else { return Ok(false) };
            let expected: Vec<_> = device_ends(&devices)
                .map(|(end, device)| expected_expressions(end, device))
                .collect();
            if are_complete(&rules, &expected) {
                return Ok(false);
            }
            let mut batch = NftBatch::new(TableFamily::Ipv4, TABLE);
            for rule in rules.iter().filter(|rule| rule.is_ours) {
                batch.delete_rule(CHAIN, rule.handle);
            }
            // Docker's own last rule returns from the chain.
            let before = rules.iter().find(|rule| rule.ends_chain()).map(|rule| rule.handle);
            for (end, device) in device_ends(&devices) {
                batch.insert_rule(CHAIN, before, &comment, |rule| {
                    rule.if_device(end, device).count().verdict(RuleVerdict::Accept);
                });
            }
            kernel.commit(batch).map(|()| true)
        })
        .await
    }

    /// Deletes the rules; false if there were none.
    pub async fn remove(&self) -> Result<bool> {
        let comment = Arc::clone(&self.comment);
        with_lock(&self.kernel, "remove our rules from Docker's chain", move |kernel| {
            let mut batch = NftBatch::new(TableFamily::Ipv4, TABLE);
            let rules = list(kernel, &comment)?.unwrap_or_default();
            let ours: Vec<_> = rules.iter().filter(|rule| rule.is_ours).collect();
            ours.iter().for_each(|rule| batch.delete_rule(CHAIN, rule.handle));
            kernel.commit(batch).map(|()| !ours.is_empty())
        })
        .await
    }
}

impl ExistingRule {
    /// Whether the rule ends the chain (an unconditional `return`), so that later rules are
    /// unreachable.
    fn ends_chain(&self) -> bool {
        self.expressions == [Expression::Verdict(expression::FirewallVerdict::Return)]
    }
}

/// Each device as input and as output device. There is one rule for each.
fn device_ends(devices: &[String]) -> impl Iterator<Item = (PacketEnd, &str)> {
    let both = |device| [PacketEnd::Source, PacketEnd::Destination].map(|end| (end, device));
    devices.iter().map(String::as_str).flat_map(both)
}

/// The expressions of our rule for a device, as the kernel lists them.
fn expected_expressions(end: PacketEnd, device: &str) -> Vec<Expression> {
    let (key, to) = (end.device_key(), 0);
    let value = super::rule::device_name(device).to_vec();
    vec![
        Expression::Load { field: PacketField::Meta(key), to },
        Expression::Compare { from: to, operator: libc::NFT_CMP_EQ, value },
        Expression::Verdict(expression::FirewallVerdict::Accept),
    ]
}

/// Whether all rules exist and are reachable.
fn are_complete(rules: &[ExistingRule], expected: &[Vec<Expression>]) -> bool {
    let reachable = rules.iter().take_while(|rule| !rule.ends_chain()).filter(|rule| rule.is_ours);
    let ours = rules.iter().filter(|rule| rule.is_ours).count();
    ours == expected.len() && reachable.map(|rule| &rule.expressions).eq(expected)
}

/// Normalises a rule for comparison: removes counter and comment, and pads device names.
fn normalized(mut expressions: Vec<Expression>) -> Vec<Expression> {
    expressions.retain(|one| match one {
        Expression::Match { name, .. } => name != "comment",
        other => *other != Expression::NoEffect,
    });
    for one in &mut expressions {
        if let Expression::Compare { value, .. } = one
            && value.last() == Some(&0)
        {
            value.resize(DEVICE_NAME_SIZE, 0);
        }
    }
    expressions
}

/// The chain's rules; `None` if the chain does not exist.
fn list(kernel: &mut NetfilterSocket, comment: &str) -> Result<Option<Vec<ExistingRule>>> {
    let user_data = comment_data(comment);
    // Type and length come first.
    let comment_with_nul = user_data.get(2..).unwrap_or_default();
    let kind = |message: i32| (libc::NFNL_SUBSYS_NFTABLES as u16) << 8 | message as u16;
    let header = [TableFamily::Ipv4.number(), 0, 0, 0];
    let mut get_chain =
        NetlinkMessage::new(kind(libc::NFT_MSG_GETCHAIN), 0, &header, "look for Docker's chain");
    get_chain.put_text(nfta::CHAIN_TABLE, TABLE).put_text(nfta::CHAIN_NAME, CHAIN);
    match kernel.socket().query(get_chain, |_| ()) {
        Ok(()) => {}
        Err(error) if error.is_missing() => return Ok(None),
        Err(error) => return Err(error),
    }
    let dump = libc::NLM_F_DUMP as u16;
    let mut list_rules = NetlinkMessage::new(
        kind(libc::NFT_MSG_GETRULE),
        dump,
        &header,
        "list the rules of Docker's chain",
    );
    list_rules.put_text(nfta::RULE_TABLE, TABLE).put_text(nfta::RULE_CHAIN, CHAIN);
    let existing_rules = kernel.socket().dump(list_rules, |response| {
        let rest = response.payload.get(4..)?;
        let find = |kind| attributes(rest).find(|a| a.kind == kind).map(|a| a.value);
        // Old kernels list the rules of all chains.
        if text(find(nfta::RULE_CHAIN)?) != CHAIN {
            return None;
        }
        let expressions = find(nfta::RULE_EXPRESSIONS).map(expression::parse).unwrap_or_default();
        // `iptables-restore` stores a comment as a match.
        let is_our_comment = |one: &Expression| match one {
            Expression::Match { name, info, .. } => {
                name == "comment" && info.starts_with(comment_with_nul)
            }
            _ => false,
        };
        let has_our_user_data = find(nfta::RULE_USERDATA) == Some(user_data.as_slice());
        Some(ExistingRule {
            handle: be_u64(find(nfta::RULE_HANDLE)?),
            is_ours: has_our_user_data || expressions.iter().any(is_our_comment),
            expressions: normalized(expressions),
        })
    })?;
    Ok(Some(existing_rules))
}
