//! Downloads the URL of an `ADD`. This binary does that in a container of the build, so a Dockerfile
//! reaches nothing by a URL that it could not reach by `RUN`, such as the daemon's own ports.

use std::error::Error;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::time::UNIX_EPOCH;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pontoon_image::{Digest, HashingStream, Keychain, Progress, builtin, web_client};

use crate::build::Build;
use crate::error::{BuildError, BuildResult, blocking};
use crate::events::StepReporter;
use crate::files::Temporary;
use crate::run::{Command, bind};

/// The first argument of the process that downloads.
const ARGUMENT: &str = "--download-for-build";
/// The name of the file, in the root of the container and then in [`Download::directory`].
pub(crate) const DOWNLOADED: &str = "downloaded";
const AUTHORITIES: &str = "/authorities.pem";

/// A downloaded file.
pub(crate) struct Download {
    pub directory: Temporary,
    pub digest: Digest,
}

impl Build<'_> {
    pub(crate) async fn download(
        &self,
        url: &str,
        checksum: Option<&str>,
        reporter: &StepReporter,
    ) -> BuildResult<Download> {
        let shared = &self.builder.0;
        let name = builtin::HELLO.parse().map_err(BuildError::new)?;
        let image = shared.images.pull_image(&name, &Keychain::default(), Progress::none()).await?;

        let directory = Temporary::new(&shared.store)?;
        let (authorities, own) = (directory.path().join("authorities"), shared.images.registries());
        let file = authorities.clone();
        blocking(move || Ok(fs::write(file, trusted_authorities(&own.ca_pem))?)).await?;

        let command = Command {
            arguments: ["/pontoon", ARGUMENT, url].map(str::to_owned).into(),
            env: vec![format!("SSL_CERT_FILE={AUTHORITIES}")],
            mounts: vec![bind(&authorities, AUTHORITIES, true)],
            ..Command::default()
        };
        let container = self.execute(command, image.layers.clone(), reporter).await;
        let container = container.map_err(|error| match error.exit_code {
            Some(1) => BuildError::new("cannot download the URL; the step's output says why"),
            _ => error,
        })?;

        let (disk, checksum) = (self.disk.clone(), checksum.map(str::to_owned));
        blocking(move || {
            let path = directory.path().join(DOWNLOADED);
            fs::rename(container.changes().join(DOWNLOADED), &path)?;
            let mut hash = HashingStream::new(io::sink());
            disk.charge(io::copy(&mut File::open(path)?, &mut hash)?)?;

            let digest = hash.finish().1;
            match checksum.filter(|wanted| *wanted != digest.to_string()) {
                Some(wanted) => Err(BuildError::new(format!(
                    "the download has the checksum {digest}, not {wanted}"
                ))),
                None => Ok(Download { directory, digest }),
            }
        })
        .await
    }
}

/// The authorities that the node trusts, and these, in PEM. Blocking.
fn trusted_authorities(further: &[Vec<u8>]) -> Vec<u8> {
    let encode = |der: &[u8]| {
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----", STANDARD.encode(der))
            .into_bytes()
    };
    let system = rustls_native_certs::load_native_certs().certs;
    system
        .iter()
        .map(|der| encode(der))
        .chain(further.iter().cloned())
        .collect::<Vec<_>>()
        .join(&b'\n')
}

/// If this process was started to download, does that and never returns. Call it first in `main`.
pub fn run_if_download() {
    let arguments: Vec<_> = std::env::args_os().collect();
    let [_, first, url] = arguments.as_slice() else { return };
    if first != ARGUMENT {
        return;
    }

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime
        .map_err(Into::into)
        .and_then(|runtime| runtime.block_on(fetch(&url.to_string_lossy())));
    if let Err(error) = &result {
        let causes = std::iter::successors(Some(&**error as &dyn Error), |error| (*error).source());
        let causes: Vec<String> = causes.map(ToString::to_string).collect();
        drop(writeln!(io::stderr(), "{}", causes.join(": ")));
    }
    std::process::exit(i32::from(result.is_err()));
}

async fn fetch(url: &str) -> Result<(), Box<dyn Error>> {
    let response = web_client().await?.get(url).send().await;
    // The URL may have a password.
    let mut response =
        response.and_then(|response| response.error_for_status()).map_err(|e| e.without_url())?;
    let modified = response.headers().get("last-modified").and_then(|time| time.to_str().ok());
    let modified = modified.and_then(|time| httpdate::parse_http_date(time).ok());

    let mut file = File::create(format!("/{DOWNLOADED}"))?;
    while let Some(chunk) = response.chunk().await.map_err(|error| error.without_url())? {
        file.write_all(&chunk)?;
    }
    file.set_permissions(Permissions::from_mode(0o600))?;
    Ok(file.set_modified(modified.unwrap_or(UNIX_EPOCH))?)
}
