//! Finds the end of an expression in a template.

/// Operators that bind weaker than `~`. In an expression with one of them, `~` joins only a part.
const WEAKER: [&str; 7] = ["if", "else", "and", "or", "not", "in", "is"];
const WEAKER_SIGNS: [char; 6] = ['+', '-', '<', '>', '=', '!'];

/// Returns the length up to and including `closing`, which doesn't count in strings and brackets.
/// None if it is missing: the engine will report that.
pub(super) fn expression_len(text: &str, closing: &str) -> Option<usize> {
    let ends = |(at, _): &(usize, char)| text.get(*at..).is_some_and(|t| t.starts_with(closing));
    Outermost::new(text).find(ends).map(|(at, _)| at + 2)
}

/// Writes `{{ a ~ b }}` as `{{ a }}{{ b }}`. The text is the same but for `true`, `false` and
/// `null`: the engine joins them as in Python, and writes them as in JSON.
pub(super) fn push_split(expression: &str, out: &mut String) {
    let inside = expression.len().saturating_sub("}}".len());
    let outermost: Vec<(usize, char)> =
        Outermost::new(expression).take_while(|(at, _)| *at < inside).collect();
    let bare: String = outermost.iter().map(|(_, c)| *c).collect();
    // A sign at either end controls the white space there.
    let bare = bare.trim_matches(['-', '+']);
    let is_whole = !bare.contains(WEAKER_SIGNS)
        && !bare.split(|c: char| !c.is_alphanumeric() && c != '_').any(|w| WEAKER.contains(&w));
    let mut from = 0;
    for (at, _) in outermost.iter().filter(|(_, c)| *c == '~' && is_whole) {
        out.push_str(expression.get(from..*at).unwrap_or_default());
        out.push_str("}}{{");
        from = at + 1;
    }
    out.push_str(expression.get(from..).unwrap_or_default());
}

/// The characters of a tag after its opening, without those in strings and brackets.
struct Outermost<'a> {
    chars: std::iter::Skip<std::str::CharIndices<'a>>,
    quote: Option<char>,
    depth: usize,
}

impl Outermost<'_> {
    fn new(text: &str) -> Outermost<'_> {
        Outermost { chars: text.char_indices().skip(2), quote: None, depth: 0 }
    }
}

impl Iterator for Outermost<'_> {
    type Item = (usize, char);

    fn next(&mut self) -> Option<(usize, char)> {
        loop {
            let (at, c) = self.chars.next()?;
            let is_outermost = self.quote.is_none() && self.depth == 0;
            match (self.quote, c) {
                (Some(_), '\\') => drop(self.chars.next()),
                (Some(open), _) if open == c => self.quote = None,
                (Some(_), _) => {}
                (None, '"' | '\'') => self.quote = Some(c),
                (None, '{' | '[' | '(') => self.depth += 1,
                (None, '}' | ']' | ')') => self.depth = self.depth.saturating_sub(1),
                (None, _) => {}
            }
            if is_outermost {
                return Some((at, c));
            }
        }
    }
}
