//! Removes indentation and comment lines from the web UI's files, so that they need no build step.

/// Returns the text without indentation, and without comments that stand on lines of their own.
/// Line numbers stay, so that a browser's errors point into the source.
pub fn minify(text: &str) -> String {
    let mut minified = String::with_capacity(text.len());
    let mut is_in_comment = false;
    for line in text.lines().map(str::trim_start) {
        if is_in_comment || line.starts_with("/*") {
            let after_comment = line.split_once("*/").map(|(_, rest)| rest);
            is_in_comment = after_comment.is_none();
            minified.push_str(after_comment.unwrap_or_default());
        } else if !line.starts_with("//") {
            minified.push_str(line);
        }
        minified.push('\n');
    }
    minified
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_and_line_numbers_stay() {
        let source = "// a\n/**\n * b\n */\n  f('//', `/*`); // c\n/* d */ g();\n* { margin: 0 }\n";
        assert_eq!(minify(source), "\n\n\n\nf('//', `/*`); // c\n g();\n* { margin: 0 }\n");
    }
}
