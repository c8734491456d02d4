//! `/status/cluster/`: the traffic and the files of all agents. Only a server responds.

use remora_admin_api::{ClusterFiles, ClusterTraffic};
use remora_model::Position;

use crate::{Client, Document, Result, escape};

/// Selects files. The default is all files, judged by the newest write.
#[derive(Debug, Clone, Copy, Default)]
pub struct FileQuery<'a> {
    pub file: Option<&'a str>,
    pub key: Option<&'a str>,
    pub position: Option<Position>,
}

impl Client {
    /// Returns all calls, or those from and to a service; none if the agent's release lacks the route.
    pub async fn cluster_traffic(
        &self,
        service: Option<&str>,
    ) -> Result<Option<Document<ClusterTraffic>>> {
        let query = query(&[("service", service.map(escape))]);
        self.fetch(&format!("/status/cluster/traffic?{query}")).await?.json_or_default()
    }

    /// Returns none if the agent's release lacks the route.
    pub async fn cluster_files(
        &self,
        selection: FileQuery<'_>,
    ) -> Result<Option<Document<ClusterFiles>>> {
        let FileQuery { file, key, position } = selection;
        let query = query(&[
            ("file", file.map(escape)),
            ("key", key.map(escape)),
            ("index", position.map(|it| it.index.to_string())),
            ("revision", position.map(|it| it.revision.to_string())),
        ]);
        self.fetch(&format!("/status/cluster/files?{query}")).await?.json_or_default()
    }
}

/// Joins the parameters that have a value.
fn query(params: &[(&str, Option<String>)]) -> String {
    let given =
        params.iter().filter_map(|(name, value)| Some(format!("{name}={}", value.as_ref()?)));
    given.collect::<Vec<_>>().join("&")
}
