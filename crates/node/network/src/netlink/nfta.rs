//! The numbers of nftables' attributes, which `libc` lacks: the constants `NFTA_…` of the kernel's
//! `nf_tables.h`. The prefix is the name of this module: `nfta::CHAIN_NAME` is `NFTA_CHAIN_NAME`.

pub(crate) const TABLE_NAME: u16 = 1;
pub(crate) const TABLE_FLAGS: u16 = 2;
pub(crate) const TABLE_HANDLE: u16 = 4;

pub(crate) const CHAIN_TABLE: u16 = 1;
pub(crate) const CHAIN_NAME: u16 = 3;
pub(crate) const CHAIN_HOOK: u16 = 4;
pub(crate) const CHAIN_POLICY: u16 = 5;
/// The number of a chain's rules, plus references to it.
pub(crate) const CHAIN_USE: u16 = 6;
pub(crate) const CHAIN_TYPE: u16 = 7;
pub(crate) const HOOK_HOOKNUM: u16 = 1;
pub(crate) const HOOK_PRIORITY: u16 = 2;

pub(crate) const RULE_TABLE: u16 = 1;
pub(crate) const RULE_CHAIN: u16 = 2;
pub(crate) const RULE_HANDLE: u16 = 3;
pub(crate) const RULE_EXPRESSIONS: u16 = 4;
/// For the extensions of iptables: the protocol that the rule is for, and whether it's inverted.
pub(crate) const RULE_COMPAT: u16 = 5;
pub(crate) const RULE_COMPAT_PROTO: u16 = 1;
pub(crate) const RULE_COMPAT_FLAGS: u16 = 2;
/// The handle of the rule before which a new one is inserted.
pub(crate) const RULE_POSITION: u16 = 6;
pub(crate) const RULE_USERDATA: u16 = 7;

pub(crate) const SET_TABLE: u16 = 1;
pub(crate) const SET_NAME: u16 = 2;
pub(crate) const SET_FLAGS: u16 = 3;
pub(crate) const SET_KEY_TYPE: u16 = 4;
pub(crate) const SET_KEY_LEN: u16 = 5;
pub(crate) const SET_DATA_TYPE: u16 = 6;
pub(crate) const SET_DATA_LEN: u16 = 7;
pub(crate) const SET_POLICY: u16 = 8;
pub(crate) const SET_DESC: u16 = 9;
pub(crate) const SET_ID: u16 = 10;
pub(crate) const SET_TIMEOUT: u16 = 11;
pub(crate) const SET_USERDATA: u16 = 13;
pub(crate) const SET_EXPR: u16 = 17;
pub(crate) const SET_EXPRESSIONS: u16 = 18;
pub(crate) const SET_DESC_SIZE: u16 = 1;
pub(crate) const SET_ELEM_LIST_TABLE: u16 = 1;
pub(crate) const SET_ELEM_LIST_SET: u16 = 2;
pub(crate) const SET_ELEM_LIST_ELEMENTS: u16 = 3;
pub(crate) const SET_ELEM_LIST_SET_ID: u16 = 4;
pub(crate) const SET_ELEM_KEY: u16 = 1;
pub(crate) const SET_ELEM_DATA: u16 = 2;
pub(crate) const SET_ELEM_FLAGS: u16 = 3;
pub(crate) const SET_ELEM_KEY_END: u16 = 10;

pub(crate) const OBJ_NAME: u16 = 2;
pub(crate) const OBJ_TYPE: u16 = 3;
pub(crate) const OBJ_DATA: u16 = 4;

/// An item of a list, of expressions or elements.
pub(crate) const LIST_ELEM: u16 = 1;
/// Data is either a value or a verdict.
pub(crate) const DATA_VALUE: u16 = 1;
pub(crate) const DATA_VERDICT: u16 = 2;
pub(crate) const VERDICT_CODE: u16 = 1;
pub(crate) const VERDICT_CHAIN: u16 = 2;

/// An expression has a name, such as `payload`, and attributes that depend on it, which follow
/// here. `SREG` is a source register, `DREG` a destination register.
pub(crate) const EXPR_NAME: u16 = 1;
pub(crate) const EXPR_DATA: u16 = 2;
pub(crate) const BITWISE_SREG: u16 = 1;
pub(crate) const BITWISE_DREG: u16 = 2;
pub(crate) const BITWISE_LEN: u16 = 3;
pub(crate) const BITWISE_MASK: u16 = 4;
pub(crate) const BITWISE_XOR: u16 = 5;
pub(crate) const BITWISE_OP: u16 = 6;
pub(crate) const CMP_SREG: u16 = 1;
pub(crate) const CMP_OP: u16 = 2;
pub(crate) const CMP_DATA: u16 = 3;
pub(crate) const COUNTER_BYTES: u16 = 1;
pub(crate) const COUNTER_PACKETS: u16 = 2;
pub(crate) const CT_DREG: u16 = 1;
pub(crate) const CT_KEY: u16 = 2;
pub(crate) const CT_DIRECTION: u16 = 3;
pub(crate) const CT_SREG: u16 = 4;
pub(crate) const DYNSET_SET_NAME: u16 = 1;
pub(crate) const DYNSET_OP: u16 = 3;
pub(crate) const DYNSET_SREG_KEY: u16 = 4;
pub(crate) const DYNSET_TIMEOUT: u16 = 6;
pub(crate) const DYNSET_EXPR: u16 = 7;
pub(crate) const DYNSET_EXPRESSIONS: u16 = 10;
pub(crate) const EXTHDR_TYPE: u16 = 2;
pub(crate) const EXTHDR_OFFSET: u16 = 3;
pub(crate) const EXTHDR_LEN: u16 = 4;
pub(crate) const EXTHDR_OP: u16 = 6;
pub(crate) const EXTHDR_SREG: u16 = 7;
pub(crate) const FIB_DREG: u16 = 1;
pub(crate) const FIB_RESULT: u16 = 2;
pub(crate) const FIB_FLAGS: u16 = 3;
pub(crate) const IMMEDIATE_DREG: u16 = 1;
pub(crate) const IMMEDIATE_DATA: u16 = 2;
pub(crate) const LOOKUP_SET: u16 = 1;
pub(crate) const LOOKUP_SREG: u16 = 2;
pub(crate) const LOOKUP_DREG: u16 = 3;
pub(crate) const LOOKUP_SET_ID: u16 = 4;
pub(crate) const LOOKUP_FLAGS: u16 = 5;
pub(crate) const MASQ_FLAGS: u16 = 1;
pub(crate) const MATCH_NAME: u16 = 1;
pub(crate) const MATCH_REV: u16 = 2;
pub(crate) const MATCH_INFO: u16 = 3;
pub(crate) const META_DREG: u16 = 1;
pub(crate) const META_KEY: u16 = 2;
pub(crate) const META_SREG: u16 = 3;
pub(crate) const NAT_TYPE: u16 = 1;
pub(crate) const NAT_FAMILY: u16 = 2;
pub(crate) const NAT_REG_ADDR_MIN: u16 = 3;
pub(crate) const NAT_REG_PROTO_MIN: u16 = 5;
pub(crate) const NG_DREG: u16 = 1;
pub(crate) const NG_MODULUS: u16 = 2;
pub(crate) const NG_TYPE: u16 = 3;
pub(crate) const NG_OFFSET: u16 = 4;
pub(crate) const OBJREF_IMM_TYPE: u16 = 1;
pub(crate) const OBJREF_IMM_NAME: u16 = 2;
pub(crate) const PAYLOAD_DREG: u16 = 1;
pub(crate) const PAYLOAD_BASE: u16 = 2;
pub(crate) const PAYLOAD_OFFSET: u16 = 3;
pub(crate) const PAYLOAD_LEN: u16 = 4;
pub(crate) const PAYLOAD_SREG: u16 = 5;
pub(crate) const PAYLOAD_CSUM_TYPE: u16 = 6;
pub(crate) const PAYLOAD_CSUM_OFFSET: u16 = 7;
pub(crate) const QUEUE_FLAGS: u16 = 3;
pub(crate) const RANGE_SREG: u16 = 1;
pub(crate) const RANGE_OP: u16 = 2;
pub(crate) const RANGE_FROM_DATA: u16 = 3;
pub(crate) const RANGE_TO_DATA: u16 = 4;
pub(crate) const REJECT_TYPE: u16 = 1;
pub(crate) const REJECT_ICMP_CODE: u16 = 2;
pub(crate) const TARGET_NAME: u16 = 1;
pub(crate) const TARGET_INFO: u16 = 3;
