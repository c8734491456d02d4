//! `remora ca`: prints the CA certificate that clients of the servers' API trust.

use crate::cli::Result;
use crate::cli::connection::ApiArgs;
use crate::cli::console::output;

pub(super) async fn run(args: &ApiArgs) -> Result {
    output::print_bytes(&args.open()?.api_authority().await?)
}
