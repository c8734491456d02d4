//! The metrics of single instances, and the bound on their number.
//!
//! An instance has series of its own while the limits allow. The others of its service share those
//! with the node and address `other`. Every event counts in exactly one series, and no series ever
//! decreases, so sums over a service stay right.
//!
//! The limits exist because the series of one instance add about 2 KB to each scrape.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;

use remora_model::{Endpoint, limits};
use remora_telemetry::{Labels, Metrics, latencies};

use crate::transport::connect::address;

/// The node and address of the shared series. No real address is without a colon.
const OTHER: &str = "other";

/// The series of all instances of all upstreams.
pub(crate) struct InstanceSeries {
    latency: Family<Labels, Histogram, fn() -> Histogram>,
    errors: Family<Labels, Counter>,
    refusals: Family<Labels, Counter>,
    ejections: Family<Labels, Counter>,
    aggregated: Family<Labels, Gauge>,
    table: Mutex<Table>,
}

#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct SeriesKey {
    service: String,
    node: Arc<str>,
    address: String,
}

/// The instances that are in the set of an upstream.
#[derive(Default)]
struct Table {
    /// Each with the number of its handles: several upstreams may have the same instance.
    instances: HashMap<SeriesKey, (usize, Arc<Counts>)>,
    /// The number of instances with series of their own, by service and in all.
    own: HashMap<String, usize>,
    own_total: usize,
    /// The instances that use the shared series, by service.
    sharing: BTreeMap<String, BTreeSet<SeriesKey>>,
}

struct Series {
    latency: Histogram,
    errors: Counter,
    refusals: Counter,
    ejections: Counter,
}

/// The totals of one instance, which `status` and the balancer need whichever series it counts in.
pub(crate) struct Counts {
    pub errors: Counter,
    pub refusals: Counter,
    pub ejections: Counter,
    series: ArcSwap<Series>,
}

/// Counts the events of one instance. Its series are removed with the last handle.
pub(crate) struct SeriesHandle {
    pub counts: Arc<Counts>,
    owner: Arc<InstanceSeries>,
    /// None once released.
    key: Mutex<Option<SeriesKey>>,
}

impl InstanceSeries {
    pub(crate) fn new(metrics: &Metrics) -> InstanceSeries {
        let counters = |name: &str, help: &str| metrics.register(name, help, Family::default());
        InstanceSeries {
            latency: metrics.register(
                "proxy_response_seconds",
                "Time until an instance begins its response, by service and instance",
                Family::new_with_constructor(latencies as fn() -> Histogram),
            ),
            errors: counters(
                "proxy_instance_errors",
                "Error responses, failed connections and timeouts, by service and instance",
            ),
            refusals: counters(
                "proxy_instance_refusals",
                "Failed requests that cause no ejection, such as 4xx, by service and instance",
            ),
            ejections: counters(
                "proxy_ejections",
                "Times that an instance was taken out because its requests failed",
            ),
            aggregated: metrics.register(
                "proxy_aggregated_instances",
                "Instances without series of their own, which count under the address `other`",
                Family::default(),
            ),
            table: Mutex::default(),
        }
    }

    /// Returns the handle of an instance that joins the set of an upstream.
    pub(crate) fn add(self: &Arc<Self>, service: &str, endpoint: &Endpoint) -> SeriesHandle {
        let node = endpoint.qualified_node();
        let key = SeriesKey { service: service.to_owned(), node, address: address(endpoint) };
        let mut table = self.table.lock();
        let counts = if let Some((handles, counts)) = table.instances.get_mut(&key) {
            *handles += 1;
            counts.clone()
        } else {
            let series = ArcSwap::from_pointee(self.assign(&mut table, &key));
            let (errors, refusals, ejections) = Default::default();
            let counts = Arc::new(Counts { errors, refusals, ejections, series });
            table.instances.insert(key.clone(), (1, counts.clone()));
            counts
        };
        SeriesHandle { counts, owner: self.clone(), key: Mutex::new(Some(key)) }
    }

    /// Gives an instance series of its own if there is room, or else the shared ones.
    fn assign(&self, table: &mut Table, key: &SeriesKey) -> Series {
        let service = &key.service;
        let labels = if table.has_room(service) {
            *table.own.entry(service.clone()).or_default() += 1;
            table.own_total += 1;
            labels(service, &key.node, &key.address)
        } else {
            table.sharing.entry(service.clone()).or_default().insert(key.clone());
            labels(service, OTHER, OTHER)
        };
        self.report(table, service);
        Series {
            latency: self.latency.get_or_create(&labels).clone(),
            errors: self.errors.get_or_create(&labels).clone(),
            refusals: self.refusals.get_or_create(&labels).clone(),
            ejections: self.ejections.get_or_create(&labels).clone(),
        }
    }

    fn release(&self, key: &SeriesKey) {
        let mut table = self.table.lock();
        let Some((handles, _)) = table.instances.get_mut(key) else { return };
        *handles -= 1;
        if *handles > 0 {
            return;
        }
        table.instances.remove(key);
        if !table.stop_sharing(key) {
            self.remove(&labels(&key.service, &key.node, &key.address));
            table.free(&key.service);
            self.promote(&mut table);
        }
        self.report(&table, &key.service);
    }

    fn remove(&self, labels: &Labels) {
        self.latency.remove(labels);
        self.errors.remove(labels);
        self.refusals.remove(labels);
        self.ejections.remove(labels);
    }

    /// Gives the room that has become free to an instance that uses shared series.
    fn promote(&self, table: &mut Table) {
        let with_room = table.sharing.iter().find(|(service, _)| table.has_room(service));
        let Some(key) = with_room.and_then(|(_, keys)| keys.first()).cloned() else { return };
        table.stop_sharing(&key);
        let series = self.assign(table, &key);
        if let Some((_, counts)) = table.instances.get(&key) {
            counts.series.store(Arc::new(series));
        }
    }

    /// Updates the gauge of a service. It and the shared series exist while it has an instance.
    fn report(&self, table: &Table, service: &str) {
        let of_service = vec![("service", service.to_owned())];
        let sharing = table.sharing.get(service).map_or(0, BTreeSet::len);
        if sharing > 0 || table.own.contains_key(service) {
            self.aggregated
                .get_or_create(&of_service)
                .set(i64::try_from(sharing).unwrap_or(i64::MAX));
        } else {
            self.aggregated.remove(&of_service);
            self.remove(&labels(service, OTHER, OTHER));
        }
    }
}

impl Table {
    fn has_room(&self, service: &str) -> bool {
        self.own_total < limits::INSTANCE_SERIES_PER_AGENT
            && self.own.get(service).is_none_or(|own| *own < limits::INSTANCE_SERIES_PER_SERVICE)
    }

    /// Records that an instance of the service no longer has series of its own.
    fn free(&mut self, service: &str) {
        self.own_total -= 1;
        match self.own.get_mut(service) {
            Some(own) if *own > 1 => *own -= 1,
            _ => _ = self.own.remove(service),
        }
    }

    /// Returns false if the instance did not use the shared series.
    fn stop_sharing(&mut self, key: &SeriesKey) -> bool {
        let Some(keys) = self.sharing.get_mut(&key.service) else { return false };
        let was_sharing = keys.remove(key);
        if keys.is_empty() {
            self.sharing.remove(&key.service);
        }
        was_sharing
    }
}

fn labels(service: &str, node: &str, address: &str) -> Labels {
    vec![
        ("service", service.to_owned()),
        ("node", node.to_owned()),
        ("address", address.to_owned()),
    ]
}

impl SeriesHandle {
    pub(crate) fn responded(&self, latency: Duration) {
        self.counts.series.load().latency.observe(latency.as_secs_f64());
    }

    pub(crate) fn failed(&self) {
        self.counts.errors.inc();
        self.counts.series.load().errors.inc();
    }

    pub(crate) fn refused(&self) {
        self.counts.refusals.inc();
        self.counts.series.load().refusals.inc();
    }

    pub(crate) fn ejected(&self) {
        self.counts.ejections.inc();
        self.counts.series.load().ejections.inc();
    }

    /// Gives up the series of an instance that has left, even if requests to it are still open.
    pub(crate) fn release(&self) {
        let key = self.key.lock().take();
        if let Some(key) = key {
            self.owner.release(&key);
        }
    }
}

impl Drop for SeriesHandle {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use remora_model::limits::{INSTANCE_SERIES_PER_AGENT, INSTANCE_SERIES_PER_SERVICE};

    use super::*;

    const ERRORS: &str = "remora_proxy_instance_errors_total{";
    const AGGREGATED: &str = "remora_proxy_aggregated_instances{";

    fn open() -> (Metrics, Arc<InstanceSeries>) {
        let metrics = Metrics::default();
        let series = Arc::new(InstanceSeries::new(&metrics));
        (metrics, series)
    }

    fn add(series: &Arc<InstanceSeries>, service: &str, count: usize) -> Vec<SeriesHandle> {
        let endpoint = |nth: usize| Endpoint {
            datacenter: None,
            node: format!("n{nth}").into(),
            id: "i".into(),
            host: "127.0.0.1".into(),
            port: 80,
            socket: None,
            weight: 1,
        };
        (0..count).map(|nth| series.add(service, &endpoint(nth))).collect()
    }

    /// Returns the number of series with this name, and the sum of their values.
    fn scrape(metrics: &Metrics, name: &str) -> (usize, usize) {
        let text = metrics.encode();
        let lines = text.lines().filter(|line| line.starts_with(name));
        let values: Vec<usize> =
            lines.map(|line| line.rsplit(' ').next().unwrap().parse().unwrap()).collect();
        (values.len(), values.iter().sum())
    }

    #[test]
    fn a_large_service_has_bounded_series_and_exact_totals() {
        let (metrics, series) = open();
        let handles = add(&series, "web", 10_000);
        for handle in &handles {
            handle.responded(Duration::from_millis(1));
            handle.failed();
            handle.ejected();
        }
        for name in
            [ERRORS, "remora_proxy_ejections_total{", "remora_proxy_response_seconds_count{"]
        {
            assert_eq!(scrape(&metrics, name), (INSTANCE_SERIES_PER_SERVICE + 1, 10_000), "{name}");
        }
        assert_eq!(scrape(&metrics, AGGREGATED), (1, 10_000 - INSTANCE_SERIES_PER_SERVICE));
        assert!(metrics.encode().len() < 1 << 20);
        for SeriesHandle { counts, .. } in &handles {
            assert_eq!((counts.errors.get(), counts.ejections.get()), (1, 1));
        }
    }

    #[test]
    fn an_instance_gets_its_own_series_when_another_leaves() {
        let (metrics, series) = open();
        let mut handles = add(&series, "web", INSTANCE_SERIES_PER_SERVICE + 2);
        let last = handles.pop().unwrap();
        last.failed();
        drop(handles);
        last.failed();
        assert_eq!(scrape(&metrics, ERRORS), (2, 2), "the shared series keeps its count");
        assert_eq!(scrape(&metrics, AGGREGATED), (1, 0));
        assert_eq!(last.counts.errors.get(), 2);
        drop(last);
        assert_eq!(scrape(&metrics, ERRORS), (0, 0), "no series outlives its service");
    }

    #[test]
    fn many_services_share_the_limit_of_the_agent() {
        let (metrics, series) = open();
        let services = INSTANCE_SERIES_PER_AGENT / 128;
        let mut full: Vec<_> =
            (0..services).map(|nth| add(&series, &format!("s{nth}"), 128)).collect();
        let _late = add(&series, "late", 100);
        assert_eq!(scrape(&metrics, ERRORS).0, INSTANCE_SERIES_PER_AGENT + 1);
        assert_eq!(scrape(&metrics, AGGREGATED), (services + 1, 100));
        full.pop();
        assert_eq!(scrape(&metrics, AGGREGATED), (services, 0));
    }

    #[test]
    fn series_stay_until_the_last_upstream_has_lost_the_instance() {
        let (metrics, series) = open();
        let first = add(&series, "web", 1);
        let second = add(&series, "web", 1);
        first[0].failed();
        first[0].release();
        drop(first);
        assert_eq!(scrape(&metrics, ERRORS), (1, 1));
        second[0].release();
        assert_eq!(scrape(&metrics, ERRORS), (0, 0));
    }
}
