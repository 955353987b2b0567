//! nftables in the kernel: commits transactions, and queries tables and chains.

use super::batch::{NftBatch, TableFamily};
use crate::Result;
use crate::netlink::{self, NetlinkMessage, NetlinkSocket, attributes, be_u32, be_u64, nfta};
use crate::{NetworkError, network};
use pontoon_ip_family::Stack;
use std::sync::Arc;

use parking_lot::Mutex;

const SUBSYSTEM: u16 = libc::NFNL_SUBSYS_NFTABLES as u16;
/// nftables' own limit is far higher; this leaves room for prefixes and suffixes.
const MAX_NAME: usize = 60;

/// The netfilter socket of one namespace.
#[derive(Debug)]
pub(super) struct NetfilterSocket(NetlinkSocket);

impl NetfilterSocket {
    pub(super) fn open() -> Result<Self> {
        Ok(Self(NetlinkSocket::open(netlink::NetlinkFamily::Netfilter)?))
    }

    /// The socket, for conntrack and for queries that this type does not offer.
    pub(super) fn socket(&mut self) -> &mut NetlinkSocket {
        &mut self.0
    }

    /// Commits a transaction.
    pub(super) fn commit(&mut self, batch: NftBatch) -> Result<()> {
        let boundary = |kind: i32, what| {
            let mut header = [0; 4];
            header[2..].copy_from_slice(&SUBSYSTEM.to_be_bytes());
            NetlinkMessage::new(kind as u16, 0, &header, what)
        };
        let begin = boundary(libc::NFNL_MSG_BATCH_BEGIN, "change nftables");
        let end = boundary(libc::NFNL_MSG_BATCH_END, "end the change of nftables");
        crate::metrics::time_commit(|| self.0.batch(begin, batch.into_messages(), end))
    }

    /// The table's handle, which changes when a table is replaced; `None` if there is no such
    /// table.
    pub(super) fn handle(&mut self, family: TableFamily, table: &str) -> Result<Option<u64>> {
        let kind = SUBSYSTEM << 8 | libc::NFT_MSG_GETTABLE as u16;
        let what = format!("look for the nftables table {table}");
        let mut message = NetlinkMessage::new(kind, 0, &[family.number(), 0, 0, 0], what);
        message.put_text(nfta::TABLE_NAME, table);
        let mut handle = None;
        let result = self.0.query(message, |response| {
            let rest = response.payload.get(4..).unwrap_or_default();
            let number = attributes(rest).find(|a| a.kind == nfta::TABLE_HANDLE);
            handle = Some(number.map_or(0, |a| be_u64(a.value)));
        });
        match result {
            Ok(()) => Ok(handle),
            Err(error) if error.is_missing() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The table's handle; `None` if the table or this chain is missing, or the chain is empty.
    pub(super) fn handle_if_intact(
        &mut self,
        family: TableFamily,
        table: &str,
        chain: &str,
    ) -> Result<Option<u64>> {
        let kind = SUBSYSTEM << 8 | libc::NFT_MSG_GETCHAIN as u16;
        let what = format!("look for the chain {chain} of the nftables table {table}");
        let mut message = NetlinkMessage::new(kind, 0, &[family.number(), 0, 0, 0], what);
        message.put_text(nfta::CHAIN_TABLE, table).put_text(nfta::CHAIN_NAME, chain);
        let mut rule_count = 0;
        let result = self.0.query(message, |response| {
            let rest = response.payload.get(4..).unwrap_or_default();
            let rules = attributes(rest).find(|a| a.kind == nfta::CHAIN_USE);
            rule_count = rules.map_or(0, |a| be_u32(a.value));
        });
        match result {
            Ok(()) if rule_count == 0 => Ok(None),
            Ok(()) => self.handle(family, table),
            Err(error) if error.is_missing() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Deletes a table; false if there was none.
    pub(super) fn remove(&mut self, family: TableFamily, table: &str) -> Result<bool> {
        // A query is much cheaper than a transaction that fails.
        if matches!(self.handle(family, table), Ok(None)) {
            return Ok(false);
        }

        let mut batch = NftBatch::new(family, table);
        batch.delete_table();
        match self.commit(batch) {
            Ok(()) => Ok(true),
            Err(error) if error.is_missing() || error.is_unsupported() => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Locks the mutex and runs `f` with its content, on the runtime's blocking pool.
pub(super) fn with_lock<S: Send + 'static, T: Send + 'static>(
    state: &Arc<Mutex<S>>,
    what: &'static str,
    f: impl FnOnce(&mut S) -> Result<T> + Send + 'static,
) -> impl Future<Output = Result<T>> {
    let state = Arc::clone(state);
    network::blocking(what, move || f(&mut state.lock()))
}

/// Whether a filter has failed because the kernel has no IPv6. Pods have none there either.
pub(super) fn is_without_ipv6(stack: Stack, synced: &Result<()>) -> bool {
    stack != Stack::Ipv4 && synced.as_ref().is_err_and(NetworkError::is_unsupported)
}

/// Checks a table's name: a letter, then letters, digits, `-` and `_`, 60 bytes at most.
pub(super) fn check_name(name: &str) -> Result<()> {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b == b'-' || b == b'_';
    let starts_with_letter = name.as_bytes().first().is_some_and(u8::is_ascii_alphabetic);
    if starts_with_letter && name.len() <= MAX_NAME && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(NetworkError::BadName(name.to_owned(), "an nftables table"))
}
