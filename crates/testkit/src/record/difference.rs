//! A diff of two answers, line by line.

/// The number of lines shown of each side.
const LINES: usize = 40;

/// Returns a diff with a title, or `None` if both sides are equal.
pub fn difference(title: &str, left: &[String], right: &[String]) -> Option<String> {
    if left == right {
        return None;
    }
    let mut text = format!("--- {title}\n");
    let only = |lines: &[String], other: &[String], sign: &str| -> String {
        let lines = lines.iter().filter(|line| !other.contains(line));
        lines.take(LINES).map(|line| format!("  {sign} {line}\n")).collect()
    };
    let (gone, new) = (only(left, right, "-"), only(right, left, "+"));
    if gone.is_empty() && new.is_empty() {
        text += &format!("  - {left:#?}\n  + {right:#?}\n");
    }
    text += &gone;
    text += &new;
    Some(text)
}
