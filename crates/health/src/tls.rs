//! The CAs and client certificates of checks.
//!
//! The agent's config assigns them. A check's definition cannot: it may come from any client of the
//! API, which must not choose files on this host.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use remora_lifecycle::StatusBoard;
use remora_model::Folded;
use remora_net::dial::Dialer;
use remora_tls::{ClientFiles, TlsConnector};

use crate::HealthError;

/// How old the content of the files may be for a probe.
const RELOAD_AFTER: Duration = Duration::from_secs(5);

/// An entry of `check_tls`. Without a service and a check, it is for all checks.
#[derive(Debug, Clone)]
pub struct CheckTls {
    pub service: Option<Folded>,
    /// The id of a check of `service`, or else of the node.
    pub check: Option<String>,
    pub files: ClientFiles,
}

impl CheckTls {
    /// An id alone matches no service's check, since any service can take any free id.
    fn matches(&self, service: Option<&Folded>, check: &str) -> bool {
        match &self.check {
            Some(id) => id == check && self.service.as_ref() == service,
            None => self.service.is_none() || self.service.as_ref() == service,
        }
    }
}

type Entries = Vec<(CheckTls, Arc<TlsConnector>)>;

/// The entries with their loaded files. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct TlsTable(Arc<Mutex<Entries>>);

impl TlsTable {
    pub fn load(entries: &[CheckTls]) -> Result<TlsTable, HealthError> {
        let mut loaded = Vec::new();
        for entry in entries {
            let connector = TlsConnector::new(entry.files.clone());
            let connector = connector.map_err(|error| HealthError::Client(error.to_string()))?;
            loaded.push((entry.clone(), Arc::new(connector)));
        }
        Ok(TlsTable(Arc::new(Mutex::new(loaded))))
    }

    /// Takes the entries of another table, and returns the former ones.
    pub fn replace(&self, other: &TlsTable) -> TlsTable {
        let entries = other.0.lock().clone();
        TlsTable(Arc::new(Mutex::new(std::mem::replace(&mut *self.0.lock(), entries))))
    }

    /// Warns while some files are unusable, because the agent could not start with them.
    pub(super) fn report(&self, board: &StatusBoard) {
        let error = self.0.lock().iter().find_map(|(_, connector)| connector.error());
        let problem = error.map(|error| format!("the last good files stay in use: {error}"));
        board.warn_or_clear("check_tls", problem);
    }

    /// Returns the dialer of the first entry that matches a check, or else `default`.
    pub(super) async fn dialer(
        &self,
        default: &Dialer,
        service: Option<&Folded>,
        check: &str,
    ) -> Dialer {
        let found = self.0.lock().iter().find(|(entry, _)| entry.matches(service, check)).cloned();
        match found {
            Some((_, connector)) => default.with_config(&*connector.config(RELOAD_AFTER).await),
            None => default.clone(),
        }
    }
}
