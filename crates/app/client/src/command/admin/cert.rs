//! `pontoon cert`: the client certificates of administrators and other users.

use pontoon_admin_types::cluster::certificates::{
    ClientCertificates, RevokeOptions, RevokedCertificates,
};

use super::{confirm_permanent, post_revocation};
use crate::cli::admin::CertCommand;
use crate::cli::{OutputFormat, PastTime};
use crate::client::{DaemonClient, Whole};
use crate::output::{self, TextTable, or_dash};

/// Runs a command on certificates.
///
/// # Errors
/// When this node is not a manager, or the cluster does not answer.
pub(super) async fn run(
    client: &DaemonClient,
    output: OutputFormat,
    command: CertCommand,
) -> anyhow::Result<()> {
    let CertCommand::Revoke { serial, all, confirm } = command else {
        // `pontoon cert ls`.
        let certificates = client.get_as::<ClientCertificates>("/pontoon/v1/certificates").await?;
        return output::print(output, certificates.document(), |_| table(&certificates.known));
    };
    let body = RevokeOptions { serials: serial, all };
    let check_path = "/pontoon/v1/certificates/revoke/check";
    if confirm_permanent(client, output, confirm, check_path, &body).await?.is_dry_run() {
        return Ok(());
    }

    let response = post_revocation(client, "/pontoon/v1/certificates/revoke", &body).await?;
    let response = Whole::<RevokedCertificates>::new(response)?;
    let revoked = match response.known.revoked.as_slice() {
        _ if all => "all certificates".to_owned(),
        // There's no response if the caller's own certificate was among them.
        [] => body.serials.join(" and "),
        serials => serials.join(" and "),
    };
    let message = format!(
        "Revoked {revoked}. Kubeconfigs with a revoked certificate no longer work. Replace the \
         administrator's kubeconfig with `pontoon kubeconfig`, and other users' kubeconfigs with \
         `pontoon user add`.\nUsers keep their roles until you run `pontoon user rm`."
    );
    output::print_result(output, response.document(), &message)
}

fn table(list: &ClientCertificates) -> TextTable {
    let mut table = TextTable::new(&["SERIAL", "MANAGER", "USER", "EXPIRES", "REVOKED"]);
    for certificate in &list.certificates {
        table.row(vec![
            certificate.serial.clone(),
            or_dash(certificate.manager.as_ref()),
            or_dash(certificate.user.as_ref()),
            or_dash(certificate.expires.map(PastTime::format)),
            or_dash(certificate.revoked.map(PastTime::format)),
        ]);
    }
    table
}
