//! Evaluates a simulated packet in another program's chain. A rule that is not fully understood may
//! match or not, so both branches are followed. A packet counts as dropped only if no branch
//! accepts it.

use super::expression::{Expression, FirewallVerdict, REGISTERS, VERDICT};
use super::extension;
use super::packet::Packet;
use crate::Result;
use std::collections::HashMap;
use std::sync::Arc;

/// The most nested jumps that are followed, as many as the kernel allows.
const MAX_JUMPS: usize = 16;

/// Length of an interface name in a register.
const INTERFACE_NAME: usize = 16;

/// The registers by byte; `None` is unknown.
type Registers = [Option<u8>; REGISTERS];

/// The expressions of a rule.
pub(super) type RuleExpressions = Vec<Expression>;

/// The result of a lookup in a set or map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LookupResult {
    NotFound,
    /// The key is in the set.
    Member,
    Verdict(FirewallVerdict),
    Value(Vec<u8>),
    /// The key is not fully known, or the set cannot be read.
    Unknown,
}

/// Access to the chains and sets of a table.
pub(super) trait Ruleset {
    fn rules(&mut self, chain: &str) -> Result<Arc<[RuleExpressions]>>;
    /// Looks up the key at the beginning of these registers.
    fn look_up(&mut self, set: &str, registers: &[Option<u8>]) -> Result<LookupResult>;
}

/// The possible outcomes for a packet in a chain. There are several if it is not certain which
/// rules match.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Outcomes {
    /// It may be accepted, or dropped by a rule that matches our device, which is assumed to be
    /// intended.
    pub(super) passes: bool,
    /// It may get a verdict that is not understood, which counts as passing.
    pub(super) has_unknown_verdict: bool,
    /// The chain that may drop it.
    pub(super) dropped_by: Option<String>,
    /// It may reach the end of the chain, and return to the rule that jumped there.
    pub(super) falls_through: bool,
}

impl Outcomes {
    fn merge(&mut self, other: Self) {
        self.passes |= other.passes;
        self.has_unknown_verdict |= other.has_unknown_verdict;
        self.falls_through |= other.falls_through;
        // The packet got this far, so an earlier drop was uncertain, and the later one is reported.
        self.dropped_by = other.dropped_by.or(self.dropped_by.take());
    }
}

/// Evaluates one packet in a table.
pub(super) struct PacketEvaluator<'a, R> {
    rules: &'a mut R,
    packet: &'a Packet,
    /// The names of our own devices.
    own_devices: &'a [&'a str],
    /// The outcomes of evaluated chains, by name and whether a rule that leads there matches one of
    /// our devices.
    evaluated: HashMap<(String, bool), Outcomes>,
    /// Whether a rule that is not fully understood counts as not matching.
    skips_unknown_rules: bool,
}

/// The result of evaluating a rule.
struct RuleMatch {
    /// Whether the rule matches for certain.
    is_certain: bool,
    /// Whether it matches one of our devices, by name or by index.
    is_ours: bool,
    /// Whether what it has loaded last is the index of one of our devices.
    has_own_index: bool,
    verdict: FirewallVerdict,
}

impl<'a, R: Ruleset> PacketEvaluator<'a, R> {
    pub(super) fn new(rules: &'a mut R, packet: &'a Packet, own_devices: &'a [&'a str]) -> Self {
        Self { rules, packet, own_devices, evaluated: HashMap::new(), skips_unknown_rules: false }
    }

    /// Follows only the likely branch: limits, blocklists and allowlists rarely match.
    pub(super) fn without_unknown_rules(self) -> Self {
        Self { skips_unknown_rules: true, ..self }
    }

    /// Whether the evaluation has led the packet into this chain.
    pub(super) fn has_entered(&self, chain: &str) -> bool {
        self.entered().any(|name| name == chain)
    }

    /// The chains into which the evaluation has led the packet.
    pub(super) fn entered(&self) -> impl Iterator<Item = &str> {
        self.evaluated.keys().map(|(name, _)| name.as_str())
    }

    /// Evaluates a base chain, whose policy applies at its end.
    pub(super) fn evaluate(&mut self, chain: &str, drops_by_policy: bool) -> Result<Outcomes> {
        let (is_ours, depth) = (false, 0);
        let mut outcomes = self.chain(chain, is_ours, depth)?;
        if std::mem::take(&mut outcomes.falls_through) {
            if drops_by_policy {
                outcomes.dropped_by = Some(chain.to_owned());
            } else {
                outcomes.passes = true;
            }
        }
        Ok(outcomes)
    }

    /// Evaluates a chain. `is_ours` says that a rule which leads to it matches one of our devices.
    fn chain(&mut self, name: &str, is_ours: bool, depth: usize) -> Result<Outcomes> {
        if depth > MAX_JUMPS {
            // In doubt a chain is not reported.
            return Ok(Outcomes { passes: true, has_unknown_verdict: true, ..Outcomes::default() });
        }
        let key = (name.to_owned(), is_ours);
        if let Some(outcomes) = self.evaluated.get(&key) {
            return Ok(outcomes.clone());
        }
        let rules = self.rules.rules(name)?;
        let mut outcomes = Outcomes::default();
        let mut reaches_end = true;
        for rule in rules.iter() {
            let Some(rule_match) = self.rule(rule)? else { continue };
            let is_ours = is_ours || rule_match.is_ours;
            let mut may_continue = !rule_match.is_certain;
            outcomes.has_unknown_verdict |= rule_match.verdict == FirewallVerdict::Unknown;
            match rule_match.verdict {
                FirewallVerdict::Continue => may_continue = true,
                FirewallVerdict::Accept | FirewallVerdict::Unknown => outcomes.passes = true,
                FirewallVerdict::Drop if is_ours => outcomes.passes = true,
                FirewallVerdict::Drop => outcomes
                    .merge(Outcomes { dropped_by: Some(name.to_owned()), ..Outcomes::default() }),
                FirewallVerdict::Return => outcomes.falls_through = true,
                FirewallVerdict::Goto(to) => outcomes.merge(self.chain(&to, is_ours, depth + 1)?),
                FirewallVerdict::Jump(to) => {
                    let mut called = self.chain(&to, is_ours, depth + 1)?;
                    may_continue |= std::mem::take(&mut called.falls_through);
                    outcomes.merge(called);
                }
            }
            if !may_continue {
                reaches_end = false;
                break;
            }
        }
        outcomes.falls_through |= reaches_end;
        self.evaluated.insert(key, outcomes.clone());
        Ok(outcomes)
    }

    /// Evaluates a rule; `None` if it does not match.
    fn rule(&mut self, rule: &RuleExpressions) -> Result<Option<RuleMatch>> {
        let mut registers = [None; REGISTERS];
        let mut rule_match = RuleMatch {
            is_certain: true,
            is_ours: false,
            has_own_index: false,
            verdict: FirewallVerdict::Continue,
        };
        for expression in rule {
            match self.evaluate_expression(expression, &mut registers, &mut rule_match)? {
                Some(true) => {}
                Some(false) => return Ok(None),
                None => rule_match.is_certain = false,
            }
        }
        Ok((rule_match.is_certain || !self.skips_unknown_rules).then_some(rule_match))
    }

    /// Whether the packet matches the expression; `None` if unknown.
    fn evaluate_expression(
        &mut self,
        expression: &Expression,
        registers: &mut Registers,
        rule_match: &mut RuleMatch,
    ) -> Result<Option<bool>> {
        match expression {
            Expression::Load { field, to } => {
                write(registers, *to, &self.packet.load(*field));
                let device = self.packet.indexed_device(*field);
                rule_match.has_own_index = device.is_some_and(|d| self.own_devices.contains(&d));
            }
            Expression::Value { to, value } => write(registers, *to, &known_bytes(value)),
            Expression::Bitwise { from, to, mask, toggle } => {
                let changed = bitwise(read(registers, *from, mask.len()), mask, toggle);
                write(registers, *to, &changed);
            }
            Expression::Compare { from, operator, value } => {
                let holds = compare(read(registers, *from, value.len()), *operator, value);
                let is_equal = *operator == libc::NFT_CMP_EQ && holds == Some(true);
                rule_match.is_ours |=
                    is_equal && (rule_match.has_own_index || self.is_own_device(value));
                return Ok(holds);
            }
            Expression::Range { from, inside, low, high } => {
                let from_low = compare(read(registers, *from, low.len()), libc::NFT_CMP_GTE, low);
                let to_high = compare(read(registers, *from, high.len()), libc::NFT_CMP_LTE, high);
                return Ok(from_low.zip(to_high).map(|(low, high)| (low && high) == *inside));
            }
            Expression::Lookup { set, from, to, inverted } => {
                let key = registers.get(*from..).unwrap_or_default();
                let result = self.rules.look_up(set, key)?;
                // The key may begin with the name of one of our devices.
                let has_own_name = self.is_own_device(&known_prefix(key, INTERFACE_NAME));
                rule_match.is_ours |= !inverted && (rule_match.has_own_index || has_own_name);
                return Ok(apply_lookup(result, *to, *inverted, registers, rule_match));
            }
            // An extension of iptables.
            Expression::Match { name, revision, info } => {
                return Ok(extension::matches(name, *revision, info, self.packet));
            }
            Expression::Verdict(verdict) => rule_match.verdict = verdict.clone(),
            Expression::NoEffect => {}
            Expression::Unknown => {
                *registers = [None; REGISTERS];
                return Ok(None);
            }
        }
        Ok(Some(true))
    }

    fn is_own_device(&self, value: &[u8]) -> bool {
        let text = value.split(|byte| *byte == 0).next().unwrap_or_default();
        self.own_devices.iter().any(|device| device.as_bytes() == text)
    }
}

/// Applies a lookup's result to the rest of the rule; returns whether the lookup matches.
fn apply_lookup(
    result: LookupResult,
    to: Option<usize>,
    inverted: bool,
    registers: &mut Registers,
    rule_match: &mut RuleMatch,
) -> Option<bool> {
    match result {
        LookupResult::NotFound => return Some(inverted),
        LookupResult::Member => return Some(!inverted),
        LookupResult::Verdict(verdict) => rule_match.verdict = verdict,
        LookupResult::Value(value) => {
            to.iter().for_each(|to| write(registers, *to, &known_bytes(&value)));
        }
        LookupResult::Unknown => {
            match to {
                Some(VERDICT) => rule_match.verdict = FirewallVerdict::Unknown,
                Some(to) => write(registers, to, &[None; INTERFACE_NAME]),
                None => {}
            }
            return None;
        }
    }
    Some(true)
}

fn known_bytes(bytes: &[u8]) -> Vec<Option<u8>> {
    bytes.iter().copied().map(Some).collect()
}

fn read(registers: &Registers, from: usize, length: usize) -> &[Option<u8>] {
    registers.get(from..from.saturating_add(length)).unwrap_or_default()
}

fn write(registers: &mut Registers, to: usize, value: &[Option<u8>]) {
    for (register, byte) in registers.iter_mut().skip(to).zip(value) {
        *register = *byte;
    }
    // The rest of a register is zeroed.
    let end = to.saturating_add(value.len());
    let rest = end.next_multiple_of(4) - end;
    registers.iter_mut().skip(end).take(rest).for_each(|register| *register = Some(0));
}

/// The known bytes at the beginning of a key.
pub(super) fn known_prefix(key: &[Option<u8>], length: usize) -> Vec<u8> {
    key.iter().take(length).map_while(|byte| *byte).collect()
}

/// (`register` & `mask`) ^ `toggle`
fn bitwise(register: &[Option<u8>], mask: &[u8], toggle: &[u8]) -> Vec<Option<u8>> {
    let one = |((byte, mask), toggle): ((&Option<u8>, &u8), &u8)| match (byte, mask) {
        (_, 0) => Some(*toggle),
        (byte, mask) => byte.map(|byte| (byte & mask) ^ toggle),
    };
    register.iter().zip(mask).zip(toggle).map(one).collect()
}

/// Whether the comparison is true; `None` if a relevant byte is unknown.
fn compare(register: &[Option<u8>], operator: i32, value: &[u8]) -> Option<bool> {
    use std::cmp::Ordering::{Equal, Greater, Less};
    if register.len() != value.len() {
        return None;
    }
    let mut pairs = register.iter().zip(value);
    let differs =
        pairs.any(|(register, value)| register.is_some_and(|register| register != *value));
    // One known byte that differs decides about equality, whatever the unknown ones are.
    if differs && matches!(operator, libc::NFT_CMP_EQ | libc::NFT_CMP_NEQ) {
        return Some(operator == libc::NFT_CMP_NEQ);
    }
    let register: Vec<u8> = register.iter().copied().collect::<Option<_>>()?;
    let order = register.as_slice().cmp(value);
    Some(match operator {
        libc::NFT_CMP_EQ => order == Equal,
        libc::NFT_CMP_NEQ => order != Equal,
        libc::NFT_CMP_LT => order == Less,
        libc::NFT_CMP_LTE => order != Greater,
        libc::NFT_CMP_GT => order == Greater,
        libc::NFT_CMP_GTE => order != Less,
        _ => return None,
    })
}
