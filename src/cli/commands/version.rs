//! `remora version`: prints the version of this program.

use serde::Serialize;

use crate::cli::Result;
use crate::cli::console::output::OutputArgs;

#[derive(Serialize)]
struct Build {
    version: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    commit: Option<&'static str>,
}

impl Build {
    fn describe(&self) -> String {
        match self.commit {
            Some(commit) => format!("remora {} ({commit})", self.version),
            None => format!("remora {}", self.version),
        }
    }
}

pub(super) fn run(args: OutputArgs) -> Result {
    // `scripts/build` sets the variable. A build script would run git in every build.
    let commit = option_env!("REMORA_COMMIT").filter(|commit| !commit.is_empty());
    let build = Build { version: env!("CARGO_PKG_VERSION"), commit };
    args.print(&build, &build.describe())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commit_is_shown_if_it_is_known() {
        for (commit, text, json) in [
            (None, "remora 1.2.3", r#"{"version":"1.2.3"}"#),
            (Some("abc"), "remora 1.2.3 (abc)", r#"{"version":"1.2.3","commit":"abc"}"#),
        ] {
            let build = Build { version: "1.2.3", commit };
            assert_eq!(build.describe(), text);
            assert_eq!(serde_json::to_string(&build).unwrap(), json);
        }
    }
}
