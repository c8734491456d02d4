//! Measures and cuts text for a terminal.

const ELLIPSIS: &str = "...";

/// Returns an upper bound of the columns that a text takes. Terminals disagree about the width of
/// many characters, but none is wider than two columns, and wide ones begin at U+1100.
pub(in crate::cli) fn width(text: &str) -> usize {
    text.chars().map(char_width).sum()
}

fn char_width(character: char) -> usize {
    if character < '\u{1100}' { 1 } else { 2 }
}

/// Returns the rows that lines take in a terminal that wraps them.
pub(in crate::cli) fn rows_of(lines: &[String], columns: usize) -> usize {
    lines.iter().map(|line| width(line).div_ceil(columns.max(1)).max(1)).sum()
}

/// Cuts a text to at most `columns` columns, and marks the cut if there is room.
pub(in crate::cli) fn clip(text: &str, columns: usize) -> String {
    if width(text) <= columns {
        return text.to_owned();
    }
    let mark = if columns > ELLIPSIS.len() { ELLIPSIS } else { "" };
    let mut used = mark.len();
    let fits = |character: &char| {
        used += char_width(*character);
        used <= columns
    };
    text.chars().take_while(fits).chain(mark.chars()).collect()
}

/// Like [`clip`], but cuts out the middle. An error usually ends with its cause.
pub(in crate::cli) fn clip_middle(text: &str, columns: usize) -> String {
    if width(text) <= columns {
        return text.to_owned();
    }
    let mut used = 0;
    let tail = text.char_indices().rev().take_while(|(_, character)| {
        used += char_width(*character);
        used <= columns / 2
    });
    let tail = &text[tail.last().map_or(text.len(), |(at, _)| at)..];
    clip(text, columns - width(tail)) + tail
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wide_character_takes_two_columns() {
        let clipped = [8, 7, 6, 3, 0].map(|columns| clip("日本語ab", columns));
        assert_eq!(clipped, ["日本語ab", "日本...", "日...", "日", ""]);
    }

    #[test]
    fn the_end_of_an_error_is_kept() {
        let error = "Get http://127.0.0.1:8000/healthz: dial tcp: connection refused";
        assert_eq!(clip_middle(error, 40), "Get http://127.0....: connection refused");
        assert_eq!(clip_middle(error, 80), error);
        assert_eq!(clip_middle("日本語", 1), "");
    }
}
