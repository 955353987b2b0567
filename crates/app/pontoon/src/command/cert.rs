//! `pontoon cert`: the client certificates of administrators and other users.

use pontoon_admin_types::cluster::certificates::{
    ClientCertificates, RevokeOptions, RevokedCertificates,
};

use crate::cli::{Cert, OutputFormat};
use crate::client::DaemonClient;
use crate::output::{self, TextTable, or_dash};

/// Runs a command on certificates.
///
/// # Errors
/// When this node is not a manager, or the cluster does not answer.
pub(super) async fn run(
    client: &DaemonClient,
    output: OutputFormat,
    command: Cert,
) -> anyhow::Result<()> {
    let Cert::Revoke { serial, all } = command else {
        // `pontoon cert ls`.
        let certificates = client.get_as::<ClientCertificates>("/pontoon/v1/certificates").await?;
        return output::print(output, certificates.document(), |_| table(&certificates.known));
    };
    let body = RevokeOptions { serials: serial, all };
    let response =
        client.post_as::<RevokedCertificates>("/pontoon/v1/certificates/revoke", &body).await?;
    let revoked = match all {
        true => "all certificates".to_owned(),
        false => response.known.revoked.join(" and "),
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
            or_dash(certificate.expires),
            or_dash(certificate.revoked),
        ]);
    }
    table
}
