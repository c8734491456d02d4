//! Translates the DNS listeners, domains, recursors and `dns_config`.

use super::config::Config;
use super::listeners::Listeners;
use super::settings::Settings;

const DNS_PORT: u16 = 8600;

pub(super) fn translate(settings: &mut Settings, config: &mut Config) {
    let listeners = Listeners::read(settings, "dns", Some(DNS_PORT));
    let listen: Vec<String> = listeners.addresses.iter().map(ToString::to_string).collect();
    config.set("dns.listen", listen);
    if listeners.is_exposed() {
        config.set("dns.insecure", true);
    }
    if !settings.is_set("domain") {
        config.set("dns.domains", vec!["consul"]);
    }
    for key in ["domain", "alt_domain"] {
        if let Some(found) = settings.text(key) {
            let domain = found.value.trim_matches('.').to_owned();
            config.copy_item(&found.place, "dns.domains", domain);
        }
    }
    for found in settings.list(&["recursor", "recursors"]) {
        config.copy_item(&found.place, "dns.forward", found.value);
    }
    answers(settings, config);
    ttls(settings, config);
}

fn answers(settings: &mut Settings, config: &mut Config) {
    if let Some(found) = settings.flag("dns_config.only_passing", true) {
        config.set("dns.only_passing", found.value);
    }
    for name in ["a_record_limit", "udp_answer_limit"] {
        // Zero means no limit, which is Remora's default.
        let limit = settings.number(&format!("dns_config.{name}"));
        if let Some(found) = limit.filter(|found| found.value != 0) {
            config.copy(&found.place, &format!("dns.{name}"), found.value);
        }
    }
}

fn ttls(settings: &mut Settings, config: &mut Config) {
    if let Some(found) = settings.duration("dns_config.node_ttl") {
        config.copy(&found.place, "dns.ttl.node", found.value);
    }
    for (name, found) in settings.map("dns_config.service_ttl") {
        if let Some(found) = settings.convert_duration(found) {
            config.copy_entry(&found.place, "dns.ttl.services", &name, found.value);
        }
    }
    for name in ["refresh", "retry", "expire", "min_ttl"] {
        if let Some(found) = settings.number(&format!("dns_config.soa.{name}")) {
            let seconds = format!("{}s", found.value);
            config.copy(&found.place, &format!("dns.soa.{name}"), seconds);
        }
    }
}
