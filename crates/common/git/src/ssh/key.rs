//! Prepares a private key for OpenSSH, which is strict about its form and silent about why it does
//! not use one; pure.

use crate::Failure;

const OPENSSH_HEADER: &str = "-----BEGIN OPENSSH PRIVATE KEY-----\n";
/// How such a key begins, in base64: `openssh-key-v1`, and then perhaps the cipher `none`.
const OPENSSH_MAGIC: &str = "b3BlbnNzaC1rZXktdjEA";
const WITHOUT_CIPHER: &str = "AAAABG5vbm";

/// The lines of a text that are not empty, each ended by a newline alone.
pub(super) fn tidy(text: &str) -> String {
    let lines = pontoon_text::without_byte_order_mark(text).lines().map(str::trim);
    lines.filter(|line| !line.is_empty()).flat_map(|line| [line, "\n"]).collect()
}

pub(super) fn check(key: &str) -> Result<(), Failure> {
    let header = key.lines().next().unwrap_or_default();
    if !header.starts_with("-----BEGIN ") || !header.ends_with(" PRIVATE KEY-----") {
        return Err("the SSH key is not a private key in OpenSSH's or PEM format; \
                    use the file without .pub that ssh-keygen writes"
            .into());
    }

    let cipher = key.strip_prefix(OPENSSH_HEADER).and_then(|rest| rest.strip_prefix(OPENSSH_MAGIC));
    if cipher.is_some_and(|cipher| !cipher.starts_with(WITHOUT_CIPHER))
        || header.contains("ENCRYPTED")
        || key.contains("Proc-Type: 4,ENCRYPTED")
    {
        return Err("the SSH key has a passphrase; make one without, by `ssh-keygen -N ''`".into());
    }
    Ok(())
}
