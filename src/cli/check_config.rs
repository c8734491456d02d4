//! `remora check-config FILE`: validates a config and its TLS files without starting an agent.

use std::path::PathBuf;

use anyhow::Error;

use super::{CliError, Result};
use crate::agent::config::{self, Flags};

#[derive(clap::Args)]
pub(super) struct Args {
    /// Config file to check
    file: PathBuf,
}

pub(super) fn run(args: &Args) -> Result {
    let file = config::load(&args.file).map_err(CliError::usage)?;
    let invalid = |error: Error| CliError::usage(error.context(args.file.display().to_string()));
    let resolved =
        config::resolve(file, &Flags::default()).map_err(|error| invalid(error.into()))?;
    if let Some(files) = &resolved.http.tls {
        let ends = files.check().map_err(|error| invalid(error.into()))?;
        if let Some(ends) = ends {
            let cert = files.cert.display();
            return Err(invalid(Error::msg(format!("http.tls.cert: {cert}: {ends}"))));
        }
    }
    resolved.registration.check().map_err(|error| invalid(error.into()))?;
    resolved.dns.check(&resolved.registration.node).map_err(|error| invalid(error.into()))?;
    config::check_host(&resolved).map_err(|error| invalid(error.into()))?;
    remora_files::check(&resolved.files).map_err(|error| invalid(error.into()))?;
    println!("{}: valid", args.file.display());
    Ok(())
}
