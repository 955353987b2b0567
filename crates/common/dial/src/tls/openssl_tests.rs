//! Handshakes with `openssl s_server`, whose certificates `openssl` has made.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use pontoon_test_support::find_program;
use tokio::net::UnixStream;

use super::{Trust, connect};

fn openssl(dir: &Path, line: &str) -> Command {
    let mut command = Command::new("openssl");
    command.current_dir(dir).args(line.split_whitespace());
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command
}

/// Makes `NAME.key` and `NAME.pem`. All CAs have the same subject.
fn issue(dir: &Path, name: &str, curve: &str, options: &str) {
    let key = format!("-newkey ec -pkeyopt ec_paramgen_curve:{curve} -nodes -keyout {name}.key");
    let line = format!("req -x509 {key} -out {name}.pem {options}");
    assert!(openssl(dir, &line).status().unwrap().success(), "openssl {line}");
}

struct Server {
    dir: tempfile::TempDir,
    process: Child,
}

impl Server {
    /// Serves a certificate with a key of this curve, which a CA has signed with this digest.
    fn start(chain: [&str; 3], is_ca: bool) -> Self {
        Self::start_with(chain, is_ca, "")
    }

    /// The same, with further flags for `s_server`.
    fn start_with([ca_curve, digest, curve]: [&str; 3], is_ca: bool, flags: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        for ca in ["ca", "impostor"] {
            issue(dir.path(), ca, ca_curve, "-subj /CN=ca");
        }
        let options = format!(
            "-subj /CN=hook -CA ca.pem -CAkey ca.key -{digest} -addext subjectAltName=DNS:hook \
             -addext basicConstraints=CA:{is_ca}"
        );
        issue(dir.path(), "hook", curve, &options);

        let serve = format!("s_server -www -unix socket -cert hook.pem -key hook.key {flags}");
        Self { process: openssl(dir.path(), &serve).spawn().unwrap(), dir }
    }

    /// Connects with the certificate of this name as the `caBundle`, or without verification.
    async fn handshake(&self, trusted: Option<&str>) -> Result<(), String> {
        let read = |name| std::fs::read(self.dir.path().join(format!("{name}.pem"))).unwrap();
        let trust = match trusted {
            Some(name) => Trust::of_bundle(&read(name)).await.unwrap(),
            None => Trust::Any,
        };

        let deadline = Instant::now() + Duration::from_secs(60);
        let stream = loop {
            match UnixStream::connect(self.dir.path().join("socket")).await {
                Ok(stream) => break stream,
                Err(error) => assert!(Instant::now() < deadline, "{error}"),
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        };
        connect(stream, "hook", trust, &[]).await.map(drop).map_err(|error| error.to_string())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

#[tokio::test]
async fn p521_and_sha512_are_verified() {
    if find_program("openssl").is_none() {
        return;
    }
    for chain in [
        ["P-521", "sha256", "P-521"],
        ["P-521", "sha384", "P-256"],
        ["P-521", "sha512", "P-521"],
        ["P-256", "sha512", "P-256"],
        ["P-384", "sha512", "P-384"],
    ] {
        let server = Server::start(chain, false);
        assert_eq!(server.handshake(Some("ca")).await, Ok(()), "{chain:?}");
        assert_eq!(server.handshake(None).await, Ok(()), "{chain:?}");
        let refusal = server.handshake(Some("impostor")).await.unwrap_err();
        assert!(refusal.contains("BadSignature"), "{chain:?}: {refusal}");
    }
}

#[tokio::test]
async fn a_refusal_is_short_and_says_what_to_do() {
    if find_program("openssl").is_none() {
        return;
    }
    for (chain, is_ca, advice) in [
        (["P-256", "sha256", "P-256"], true, "issue it with CA:FALSE"),
        (["P-256", "sha224", "P-256"], false, "sign it with"),
        (["secp256k1", "sha256", "P-256"], false, "sign it with"),
    ] {
        let server = Server::start(chain, is_ca);
        let refusal = server.handshake(Some("ca")).await.unwrap_err();
        assert!(refusal.contains(advice) && refusal.len() < 200, "{chain:?}: {refusal}");
        assert_eq!(server.handshake(Some("hook")).await, Ok(()), "{chain:?}");
    }
}

#[tokio::test]
async fn tls_1_2_may_sign_with_sha512_on_a_smaller_curve() {
    if find_program("openssl").is_none() {
        return;
    }
    for curve in ["P-256", "P-384"] {
        let flags = "-tls1_2 -serverpref -sigalgs ECDSA+SHA512:ECDSA+SHA256";
        let server = Server::start_with(["P-256", "sha256", curve], false, flags);
        assert_eq!(server.handshake(Some("ca")).await, Ok(()), "{curve}");
    }
}
