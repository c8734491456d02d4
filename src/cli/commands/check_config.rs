//! `remora check-config FILE`: validates a config and its TLS files without starting an agent.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::Error;

use remora_config::{Advertise, ConfigError, File, Flags, Resolved};
use remora_net::RouteError;

use crate::cli::{CliError, Result};

/// Stands in for the address of a machine without a default route (RFC 5737). Nothing uses it.
const PLACEHOLDER_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Config file to check
    file: PathBuf,
}

pub(super) fn run(args: &Args) -> Result {
    let file = remora_config::load(&args.file).map_err(CliError::usage)?;
    check(file, &args.file)?;
    println!("{}: valid", args.file.display());
    Ok(())
}

/// Checks a loaded config as an agent on this host would. Errors name `path`.
pub(super) fn check(file: File, path: &Path) -> Result {
    for warning in &file.warnings {
        note!("remora: warning: {warning}");
    }
    let invalid = |error: Error| CliError::usage(error.context(path.display().to_string()));
    let resolved = resolve(file).map_err(|error| invalid(error.into()))?;
    if let Some(files) = &resolved.http.tls {
        let ends = files.check().map_err(|error| invalid(error.into()))?;
        if let Some(ends) = ends {
            let cert = &files.certificate;
            return Err(invalid(Error::msg(format!("http.tls.cert: {cert}: {ends}"))));
        }
    }
    resolved.registration.check().map_err(|error| invalid(error.into()))?;
    resolved.dns.check(&resolved.registration.node).map_err(|error| invalid(error.into()))?;
    remora_config::check_host(&resolved).map_err(|error| invalid(error.into()))?;
    remora_files::check(&resolved.files).map_err(|error| invalid(error.into()))
}

/// Resolves the config. A missing default route is not its fault: configs are also checked in
/// builds and CI jobs that have no network.
fn resolve(file: File) -> std::result::Result<Resolved, ConfigError> {
    match remora_config::resolve(file.clone(), &Flags::default()) {
        Err(ConfigError::Address(RouteError::NoRoute(_))) => {
            note!(
                "remora: this machine has no default route: to run an agent here, set \
                 cluster.advertise"
            );
            let advertise = Some(Advertise::Ip(PLACEHOLDER_ADDRESS.into()));
            remora_config::resolve(file, &Flags { advertise, ..Flags::default() })
        }
        resolved => resolved,
    }
}
