//! Quoting for the commands that Remora prints, so that a name stays one word when it is pasted.

use std::borrow::Cow;

/// Returns `word` as one word of a POSIX shell, quoted only if it needs to be.
///
/// A word with control characters is written as `$'...'`, which is one line and safe to print.
/// Quoting does not stop a program from reading a leading `-` as a flag: put `--` before such an
/// operand, and write a flag's value as `--flag=value`.
pub fn quote(word: &str) -> Cow<'_, str> {
    // zsh expands a leading `=`.
    if !word.is_empty() && !word.starts_with('=') && word.chars().all(is_literal) {
        return Cow::Borrowed(word);
    }
    if word.chars().any(char::is_control) {
        return Cow::Owned(format!("$'{}'", word.chars().map(escape).collect::<String>()));
    }
    Cow::Owned(format!("'{}'", word.replace('\'', r"'\''")))
}

/// Returns a command line of the quoted words.
pub fn command<'a>(words: impl IntoIterator<Item = &'a str>) -> String {
    words.into_iter().map(quote).collect::<Vec<_>>().join(" ")
}

fn is_literal(character: char) -> bool {
    character.is_ascii_alphanumeric() || "_-./:=@%+,".contains(character)
}

/// Escapes a character for `$'...'`. An octal escape has at most three digits, so it cannot absorb
/// the next character.
fn escape(character: char) -> String {
    match character {
        '\'' | '\\' => format!("\\{character}"),
        _ if character.is_control() => {
            character.to_string().bytes().map(|byte| format!("\\{byte:03o}")).collect()
        }
        _ => character.to_string(),
    }
}

/// Returns `remora WORDS NAME`, quoted, with `--` before a name that looks like a flag.
pub fn remora_command(words: &[&str], name: &str) -> String {
    let separator = name.starts_with('-').then_some("--");
    let words = ["remora"].into_iter().chain(words.iter().copied());
    command(words.chain(separator).chain([name]))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn ordinary_words_are_not_quoted() {
        let words = ["remora", "checks", "web-1.v2", "--http-addr=127.0.0.1:8500"];
        assert_eq!(command(words), "remora checks web-1.v2 --http-addr=127.0.0.1:8500");
    }

    #[test]
    fn a_shell_reads_back_every_word() {
        let words = [
            "",
            "a b",
            "a;echo hi;b",
            "it's",
            "$HOME",
            "`id`",
            "*",
            "~",
            "#",
            "{a,b}",
            "\\",
            "\"",
            "!",
            "=ls",
            "[::1]:80",
            "日本",
            "a\n1",
            "\u{1b}[31m'\\",
            "\u{85}",
        ];
        let line = format!("printf '%s\\0' {}", command(words));
        assert!(!line.contains(char::is_control), "{line}");
        let output = Command::new("bash").args(["-c", &line]).output().expect("bash runs");
        let printed = String::from_utf8(output.stdout).expect("UTF-8");
        assert_eq!(printed.split_terminator('\0').collect::<Vec<_>>(), words);
    }

    #[test]
    fn a_name_in_a_command_is_one_operand() {
        assert_eq!(remora_command(&["checks"], "a;echo hi"), "remora checks 'a;echo hi'");
        assert_eq!(remora_command(&["checks"], "--json"), "remora checks -- --json");
    }
}
