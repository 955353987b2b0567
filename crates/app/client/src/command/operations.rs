//! `pontoon operations`.

use pontoon_admin_types::operations::OperationList;

use crate::cli::{ClusterChoice, Global};
use crate::client::DaemonClient;
use crate::output::{self, TextTable};

pub(super) async fn list(global: &Global, cluster: &ClusterChoice) -> anyhow::Result<()> {
    let client = DaemonClient::choose(global, cluster).await?;
    let list = client.get_as::<OperationList>("/pontoon/v1/operations").await?;
    output::print(global.output, list.document(), |_| {
        let mut table = TextTable::new(&["STARTED", "OPERATION", "STATE", "DETAIL"]);
        for operation in &list.known.operations {
            table.row(vec![
                format!("{:.0}", operation.submitted),
                operation.title.clone(),
                operation.state.clone(),
                operation.detail.clone(),
            ]);
        }
        table
    })
}
