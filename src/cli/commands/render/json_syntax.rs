//! Rewrites what a YAML parser would misread in JSON: the comments that editors allow, and control
//! characters in strings.

/// Returns the text without comments, and with the same line numbers. Returns `None` unless it is a
/// JSON object or array, or their equivalent in YAML's flow style.
pub(super) fn normalize(text: &str) -> Option<String> {
    let mut output = String::with_capacity(text.len());
    let mut rest = text;
    // The last character before `rest` that is neither white space nor in a comment.
    let mut previous = None;
    while let Some(first) = rest.chars().next() {
        let is_separated = output.chars().next_back().is_none_or(|last| {
            last.is_whitespace() || matches!(last, ',' | '{' | '[' | '}' | ']' | '"')
        });
        // In YAML, a value without quotes may begin with slashes.
        let may_be_value = previous == Some(':') && rest.get(2..3) != Some(" ");
        let may_be_comment = is_separated && !may_be_value;
        let comment = match first {
            '#' if is_separated => Some(line_len(rest)),
            '/' if may_be_comment && rest.starts_with("//") => Some(line_len(rest)),
            '/' if may_be_comment && rest.starts_with("/*") => rest.find("*/").map(|at| at + 2),
            _ => None,
        };
        let begins_token = matches!(previous, Some('{' | '[' | ',' | ':' | '\''));
        let len = match (comment, first) {
            (Some(len), _) => len,
            (None, '"' | '\'') if begins_token => quoted_len(rest, first),
            (None, _) => first.len_utf8(),
        };
        let (token, after) = rest.split_at_checked(len)?;
        if comment.is_some() {
            output.extend(token.chars().map(|c| if matches!(c, '\n' | '\r') { c } else { ' ' }));
        } else if first == '"' {
            token.chars().for_each(|c| push_printable(&mut output, c));
        } else {
            output.push_str(token);
        }
        if comment.is_none() && !first.is_whitespace() {
            previous = Some(first);
        }
        rest = after;
    }
    output.trim_start().starts_with(['{', '[']).then_some(output)
}

/// Appends a character of a string, escaped if only JSON allows it as it is.
fn push_printable(output: &mut String, c: char) {
    if matches!(c, '\u{7f}'..='\u{9f}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}') {
        output.push_str(&format!("\\u{:04x}", u32::from(c)));
    } else {
        output.push(c);
    }
}

fn line_len(text: &str) -> usize {
    text.find(['\n', '\r']).unwrap_or(text.len())
}

/// Returns the length of the string that `text` begins with, including both quotes.
fn quoted_len(text: &str, quote: char) -> usize {
    let mut chars = text.char_indices().skip(1);
    while let Some((at, c)) = chars.next() {
        if c == quote {
            return at + 1;
        }
        if c == '\\' && quote == '"' {
            chars.next();
        }
    }
    text.len()
}
