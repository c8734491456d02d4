//! Reports settings of the config file that differ from the cluster's.

use std::time::Duration;

use remora_lifecycle::{Level, StatusBoard};
use remora_replica::Replica;
use remora_state::{Settings, Topic};

const SUBJECT: &str = "cluster/settings";

/// Cluster settings that the config file sets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ConfiguredSettings {
    /// `limits.quota`, in bytes.
    pub quota: Option<u64>,
    /// `limits.history`.
    pub history: Option<Duration>,
}

impl ConfiguredSettings {
    /// Returns the differences and how to resolve them, or `None` if there are none.
    fn differences(&self, settings: &Settings) -> Option<String> {
        let quota = self.quota.filter(|quota| *quota != settings.quota).map(|wanted| {
            let quota = settings.quota;
            format!("limits.quota is {wanted} bytes in the config file, and {quota} in the cluster")
        });
        let history = self.history.filter(|history| *history != settings.history).map(|wanted| {
            let [wanted, history] = [wanted, settings.history].map(humantime::format_duration);
            format!("limits.history is {wanted} in the config file, and {history} in the cluster")
        });
        let all: Vec<String> = quota.into_iter().chain(history).collect();
        (!all.is_empty()).then(|| {
            format!("{}, whose value applies: `remora servers set` changes it", all.join("; "))
        })
    }
}

/// Keeps the warning on the status board up to date.
pub async fn report(
    configured_settings: ConfiguredSettings,
    replica: &Replica,
    status_board: &StatusBoard,
) {
    let mut watch = replica.watch([Topic::Members]);
    loop {
        let state = replica.snapshot();
        match configured_settings
            .differences(&state.identity().settings)
            .filter(|_| state.is_bootstrapped())
        {
            Some(text) => status_board.set(SUBJECT, Level::Warning, text),
            None => status_board.clear(SUBJECT),
        }
        watch.changed().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_settings_in_the_config_file_can_differ() {
        let settings =
            Settings { quota: 5, history: Duration::from_secs(60), ..Default::default() };
        let differences =
            |quota, history| ConfiguredSettings { quota, history }.differences(&settings);
        assert_eq!(differences(None, None), None);
        assert_eq!(differences(Some(5), Some(Duration::from_secs(60))), None);
        let text = differences(Some(6), Some(Duration::from_secs(7200))).unwrap();
        assert_eq!(
            text,
            "limits.quota is 6 bytes in the config file, and 5 in the cluster; limits.history is \
             2h in the config file, and 1m in the cluster, whose value applies: `remora servers \
             set` changes it"
        );
        assert!(!differences(Some(6), None).unwrap().contains("history"));
    }
}
