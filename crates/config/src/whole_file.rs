//! Entries of `files` that write a whole prefix or key into one file. They become templates.

use remora_render::{Format, key_as_is};

use super::error::{ConfigError, Result};
use super::schema::{FilesSection, TemplateSection};

/// Returns the template that writes the file of an entry with `file`.
pub(super) fn template_of(key: &str, section: FilesSection) -> Result<TemplateSection> {
    let (Some(file), None) = (section.file, section.directory) else {
        return Err(ConfigError::setting(key, "needs one of directory and file"));
    };
    let contents = match (section.prefix, section.key, section.format) {
        (Some(prefix), None, format) => {
            let format = format.or_else(|| Format::of(&file)).ok_or_else(|| {
                let message = "is missing, and the file name does not imply it: write json, \
                               yaml, toml, env or properties";
                ConfigError::setting(format!("{key}.format"), message)
            })?;
            format.of_prefix(&prefix)
        }
        (None, Some(name), Some(format)) => format.of_key(&name),
        (None, Some(name), None) => key_as_is(&name),
        _ => return Err(ConfigError::setting(key, "needs one of prefix and key")),
    };
    Ok(TemplateSection {
        contents: Some(contents),
        destination: file,
        mode: section.mode,
        owner: section.owner,
        group: section.group,
        check: section.check,
        reload: section.reload,
        wait: section.wait,
        ..TemplateSection::default()
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use remora_files::TemplateSource;

    use crate::error::Result;
    use crate::file_output::file_outputs;
    use crate::load::parse;

    /// Returns the template that an entry becomes.
    fn contents(entry: &str) -> Result<String> {
        let file = parse(Path::new("c.yaml"), &format!("files: [{{ {entry} }}]"))?;
        let config = file_outputs(file.templates, file.files, file.reloads)?;
        match &config.templates[0].source {
            TemplateSource::Contents(text) => Ok(text.clone()),
            TemplateSource::Path(path) => panic!("{path:?}"),
        }
    }

    #[test]
    fn the_format_is_explicit_or_comes_from_the_extension() {
        let yaml = "{{ explode(\"app/\", required=true) | to_yaml }}\n";
        assert_eq!(contents("prefix: app/, file: /etc/app.yml").unwrap(), yaml);
        assert_eq!(contents("prefix: app/, file: /etc/app.conf, format: yaml").unwrap(), yaml);
        assert_eq!(contents("key: a.json, file: /etc/a.json").unwrap(), "{{ key(\"a.json\") }}");
        let toml = "{{ key(\"a\") | from_yaml | to_toml }}\n";
        assert_eq!(contents("key: a, file: /etc/a, format: toml").unwrap(), toml);
    }

    #[test]
    fn errors_name_their_key() {
        for (entry, expected) in [
            ("prefix: app/, file: /etc/app", "files[0].format: is missing"),
            ("prefix: app/, key: a, file: /a.json", "files[0]: needs one of prefix and key"),
            ("prefix: app/, directory: /d, file: /a.json", "needs one of directory and file"),
            ("prefix: app/", "files[0]: needs one of directory and file"),
            ("key: a, directory: /d", "files[0]: needs prefix"),
            ("prefix: a, directory: /d, format: json", "files[0].format: needs file"),
            ("prefix: app/, file: /a, format: xml", "files[0].format: "),
        ] {
            let message = contents(entry).expect_err(entry).to_string();
            assert!(message.contains(expected), "{entry}: {message}");
        }
    }
}
