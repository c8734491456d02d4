//! Lists that name only their first items.

use std::fmt::Display;

/// Joins the first `max` items, and counts the others: `a, b and 3 more`.
pub fn abbreviate<T: Display>(
    items: impl IntoIterator<Item = T>,
    max: usize,
    separator: &str,
) -> String {
    let mut items = items.into_iter();
    let listed: Vec<String> = items.by_ref().take(max).map(|item| item.to_string()).collect();
    and_more(listed.join(separator), items.count())
}

/// Appends the number of items that a list omits, if there are any.
pub fn and_more(listed: String, omitted: usize) -> String {
    if omitted == 0 { listed } else { format!("{listed} and {omitted} more") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_omitted_items_are_counted() {
        for (count, expected) in [(0, ""), (1, "1"), (2, "1, 2"), (5, "1, 2 and 3 more")] {
            assert_eq!(abbreviate(1..=count, 2, ", "), expected);
        }
    }
}
