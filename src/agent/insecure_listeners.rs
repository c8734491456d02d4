//! Reports listeners that other hosts reach without TLS: in the log, in the status and as a metric.

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use remora_admin_api::ListenerInfo;
use remora_lifecycle::{Level, StatusBoard, Subject};
use remora_telemetry::{Labels, Metrics};

/// Reporter of the listeners that other hosts reach without TLS.
pub(super) struct InsecureListeners {
    gauges: Family<Labels, Gauge>,
    status_board: StatusBoard,
    /// The listeners of the last call of `announce`.
    listeners: Vec<ListenerInfo>,
}

impl InsecureListeners {
    pub(super) fn new(status_board: &StatusBoard, metrics: &Metrics) -> InsecureListeners {
        let help = "1 while the listener can be reached from other hosts without TLS";
        let gauges = metrics.register("listener_insecure", help, Family::default());
        InsecureListeners { gauges, status_board: status_board.clone(), listeners: Vec::new() }
    }

    /// Reports the insecure listeners. The metric has a series for each listener. Listeners that
    /// have gone since the last call are removed.
    pub(super) fn announce(&mut self, listeners: &[ListenerInfo]) {
        let before = std::mem::replace(&mut self.listeners, listeners.to_vec());
        for gone in before.iter().filter(|listener| !listeners.contains(listener)) {
            self.gauges.remove(&labels(gone));
            self.status_board.clear(&subject(gone));
        }
        for listener in listeners {
            // Another listener of this name may have been removed with its gauge.
            let _ = self.gauges.get_or_create(&labels(listener));
        }
        for listener in listeners.iter().filter(|listener| listener.insecure) {
            self.gauges.get_or_create(&labels(listener)).set(1);
            if before.contains(listener) {
                continue;
            }
            let ListenerInfo { name, address, .. } = listener;
            let text = "reached from other hosts without TLS, as its config allows";
            tracing::warn!(listener = %name, %address, "{text}");
            self.status_board.set(&subject(listener), Level::Warning, text);
        }
    }
}

fn labels(listener: &ListenerInfo) -> Labels {
    vec![("listener", listener.name.clone())]
}

fn subject(ListenerInfo { name, address, .. }: &ListenerInfo) -> String {
    Subject::InsecureListener(name, address).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_listener_has_a_line_and_the_insecure_ones_a_warning() {
        let (status_board, metrics) = (StatusBoard::default(), Metrics::default());
        let listener = |name: &str, address: &str, insecure| {
            ListenerInfo::new(name, address.to_owned(), insecure)
        };
        let listeners = [
            listener("http", "0.0.0.0:8500", true),
            listener("http", "127.0.0.1:8500", false),
            listener("dns", "127.0.0.1:8600", false),
        ];
        let mut exposed = InsecureListeners::new(&status_board, &metrics);
        exposed.announce(&listeners);
        let text = metrics.encode();
        for (name, value) in [("http", 1), ("dns", 0)] {
            let line = format!("\nremora_listener_insecure{{listener=\"{name}\"}} {value}\n");
            assert!(text.contains(&line), "{text}");
        }
        let subjects: Vec<String> =
            status_board.entries().into_iter().map(|(key, _)| key).collect();
        assert_eq!(subjects, ["http/insecure/0.0.0.0:8500"]);
        exposed.announce(&listeners[1..]);
        assert!(status_board.entries().is_empty());
        assert!(metrics.encode().contains("remora_listener_insecure{listener=\"http\"} 0\n"));
    }
}
