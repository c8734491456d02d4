//! `remora version`: prints the version of this program.

use serde_json::json;

use super::Result;
use super::output::{self, OutputArgs};

const VERSION: &str = env!("CARGO_PKG_VERSION");

pub(super) fn run(args: OutputArgs) -> Result {
    if args.json {
        return output::print_json(&json!({ "version": VERSION }));
    }
    output::print(&format!("remora {VERSION}"))
}
