//! The default client URLs that are advertised to etcd clients. Pure.

use std::net::{IpAddr, SocketAddr};

use super::value_types::HttpListen;

/// etcd's port for clients.
const ETCD: u16 = 2379;

/// Returns the URLs. Loopback addresses are used only if there are no others. Of the rest, those on
/// etcd's port are preferred. An unspecified address is replaced by the agent's.
pub(super) fn of_clients(listen: &[HttpListen], agent: IpAddr) -> Vec<String> {
    let mut all: Vec<(SocketAddr, &str)> = listen
        .iter()
        .filter_map(|listen| match listen {
            HttpListen::Plain(addr) => Some((*addr, "http")),
            HttpListen::Secure(addr) => Some((*addr, "https")),
            HttpListen::Unix(_) => None,
        })
        // The kernel chooses the port, so it is not known yet.
        .filter(|(addr, _)| addr.port() != 0)
        .collect();
    prefer(&mut all, |addr| !addr.ip().is_loopback());
    prefer(&mut all, |addr| addr.port() == ETCD);
    let url = |(addr, scheme): (SocketAddr, &str)| {
        let ip = if addr.ip().is_unspecified() { agent } else { addr.ip() };
        format!("{scheme}://{}", SocketAddr::new(ip, addr.port()))
    };
    all.into_iter().map(url).collect()
}

/// Keeps only the better addresses, if there are any.
fn prefer(all: &mut Vec<(SocketAddr, &str)>, better: impl Fn(&SocketAddr) -> bool) {
    if all.iter().any(|(addr, _)| better(addr)) {
        all.retain(|(addr, _)| better(addr));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_urls_prefer_reachable_addresses_and_the_etcd_port() {
        let agent = IpAddr::from([10, 0, 0, 5]);
        for (listen, expected) in [
            ("127.0.0.1:8500 127.0.0.1:2379", "http://127.0.0.1:2379"),
            ("127.0.0.1:8500", "http://127.0.0.1:8500"),
            ("0.0.0.0:8500", "http://10.0.0.5:8500"),
            ("127.0.0.1:2379 https://[::]:2379", "https://10.0.0.5:2379"),
            ("127.0.0.1:8500 10.0.0.6:8500", "http://10.0.0.6:8500"),
            ("127.0.0.1:2379 10.0.0.6:8500", "http://10.0.0.6:8500"),
            ("10.0.0.6:2379 [fd00::6]:2379", "http://10.0.0.6:2379 http://[fd00::6]:2379"),
            ("unix:/run/remora 127.0.0.1:0", ""),
            ("", ""),
        ] {
            let listen: Vec<HttpListen> =
                listen.split_whitespace().map(|text| text.parse().unwrap()).collect();
            assert_eq!(of_clients(&listen, agent).join(" "), expected, "{listen:?}");
        }
    }
}
