//! Entry points for the fuzz targets in `fuzz/`.

use std::time::Duration;

use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier as _;

use crate::client_name::common_name;
use crate::tls_error_text;
use crate::verify::{Authorities, Revocations, Verifier, public_key};

/// A time in 2027.
const NOW: Duration = Duration::from_secs(1_800_000_000);

/// Reads a peer's chain as a handshake does. Returns whether it is accepted from a client, or from
/// the server `host`. `lists` are revocation lists; invalid ones are skipped.
pub fn accepts_chain(trusted: &[u8], lists: &[&[u8]], chain: &[&[u8]], host: &str) -> Option<bool> {
    let authorities = Authorities::new(&[trusted.to_vec().into()]).ok()?;
    let mut revocations = Revocations::default();
    for list in lists {
        _ = revocations.add(list, &authorities);
    }
    let verifier = Verifier::new(authorities, revocations);
    let chain: Vec<_> = chain.iter().copied().map(CertificateDer::from).collect();
    let (leaf, others) = chain.split_first()?;
    _ = (common_name(leaf), public_key(leaf));
    let (host, now) = (ServerName::try_from(host).ok()?, UnixTime::since_unix_epoch(NOW));
    let verdicts = [
        verifier.verify_client_cert(leaf, others, now).map(drop),
        verifier.verify_server_cert(leaf, others, &host, &[], now).map(drop),
    ];
    let verdicts = verdicts.map(|verdict| verdict.map_err(|error| tls_error_text(&error)));
    Some(verdicts.iter().any(Result::is_ok))
}
