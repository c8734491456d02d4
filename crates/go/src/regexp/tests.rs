//! Tables of patterns. The expected results are those of Go 1.26, unless a table says otherwise.

use super::*;

/// A pattern, a text that it matches, and a text that it does not match.
type Case = (&'static str, &'static str, &'static str);

/// Patterns that every release reads alike.
const OLD_SYNTAX: &[Case] = &[
    ("f.", "xfa", "f\n"),
    ("^p", "prod", "up"),
    (r"^\d+$", "123", "\u{663}"),
    (r"\w", "_", "é"),
    (r"[^\W]", "a", "é"),
    (r"^\s\S$", " \u{b}", "\u{b}a"),
    (r"[[]a]", "[a]", "a"),
    ("[]a]", "]", "b"),
    ("[^]a]", "b", "]"),
    ("[&&a~~^]", "&", "b"),
    (r"^[\d-]+x", "1-2x", "1.2x"),
    (r"[\d-x]", "-", "a"),
    (r"[\w-]", "-", "."),
    ("[a-z0-9-_]", "-", "A"),
    (r"[-a\-c]", "-", "b"),
    ("[[:alpha:]-]", "q", "1"),
    ("[[:^digit:]]", "q", "1"),
    ("a{,3}", "a{,3}", "aaa"),
    ("^a{2,}b{0,1}c?$", "aaab", "ab"),
    (r"^\Qa.b\E+$", "a.bb", "axb"),
    (r"\Qa|b", "a|b", "a"),
    ("(?i)ABC", "xabc", "ab"),
    ("(?is-m:a.)b", "A\nb", "A\nB"),
    (r"\bweb\b", "a web b", "webs"),
    (r"\A\B-\z", "-", "a-"),
    ("^(a|)$", "", "b"),
    (r"\101\x42\x{43}\0\t", "ABC\0\t", "ABC"),
    (r"\.\_\/\#", "._/#", "a_/#"),
    (r"\pL\P{Greek}", "éa", "aα"),
    ("x*?y", "y", "x"),
    ("(?P<first>a)(?<next>b)", "ab", "ba"),
];

/// Patterns that agents below feature level 4 reject, or read differently.
const NEW_SYNTAX: &[Case] = &[
    (r"^[\w-.]+$", "a-b.c", "a/b"),
    (r"^[\w-~]+$", "-~", "`"),
    (r"^[\s-x]+$", " -x", "a"),
    (r"^[\w-\d]+$", "a-1", "."),
    (r"^[\pL-9]+$", "é-9", "8"),
    ("[--/]", ".", "0"),
    ("[+--]", ",", "."),
    ("[a-c--/]", ".", "0"),
    ("[[:]", ":", "]"),
    (r"a\ b", "a b", "ab"),
    (r"[\ ]", " ", "a"),
    ("\\\t\\\n\\\x7f", "\t\n\x7f", "tn"),
    (r"^a\<b[\>]$", "a<b>", "ab>"),
    ("(?P<n>a)|(?P<n>b)", "b", "c"),
    ("(?P<1st>a)", "a", "b"),
    ("(?)a", "a", "b"),
    ("(?ii)a", "A", "b"),
    ("(?i-i:a)", "a", "A"),
    ("^a(?i)*b$", "aaB", "Ab"),
    ("^a+(?i)?$", "", "A"),
    ("^a{01}$", "a{01}", "a"),
    (r"\p{^Greek}", "a", "α"),
    (r"\P{^Greek}", "α", "a"),
    (r"[a\p{Cs}]", "a", "b"),
    (r"^\P{Cs}$", "a", ""),
    (r"a|b\x{d800}", "a", "b"),
    (r"[b-\x{d800}]", "é", "\u{e000}"),
    (r"[^\x{d800}-\x{dfff}]", "a", ""),
];

/// Patterns that Go rejects, and that earlier releases accepted.
const NOT_IN_GO: &[Case] = &[
    (r"\1", "\x01", "1"),
    (r"[\Qa-c\E]", "-", "b"),
    (r"^[.-\w]+$", ".-a", "/"),
    ("[a--]", "a", "b"),
    ("[[:a-c:]]", "b", "d"),
    ("(?P<é.a>b)", "b", "a"),
    (r"\p{Alphabetic}", "a", "1"),
];

#[test]
fn both_engines_match_like_go() {
    for (text, yes, no) in [OLD_SYNTAX, NEW_SYNTAX, NOT_IN_GO].concat() {
        let regex = GoRegex::new(text).unwrap();
        assert!(regex.matches(yes) && !regex.matches(no), "{text}");
        let pattern = PatternBudget::default().compile(text).unwrap();
        assert!(pattern.matches(yes) && !pattern.matches(no), "{text}");
    }
}

#[test]
fn new_syntax_is_recognized() {
    for (cases, expected) in [(OLD_SYNTAX, false), (NEW_SYNTAX, true)] {
        for (text, _, _) in cases {
            let pattern = PatternBudget::default().compile(text).unwrap();
            assert_eq!(pattern.has_new_syntax(), expected, "{text}");
        }
    }
}

#[test]
fn a_name_refers_to_the_first_of_its_groups_that_participated() {
    let regex = GoRegex::new("(x)(?:(?P<n>a)|(?P<n>b))(?P<n>c)(?P<1st>d)").unwrap();
    for (text, expected) in [("xacd", "a d x a  $"), ("xbcd", "b d x   $")] {
        let groups = regex.regex().captures(text).unwrap();
        let mut out = String::new();
        regex.expand(&groups, "${n} $1st $1 $2 $unknown $$", &mut out);
        assert_eq!(out, expected);
    }
}

#[test]
fn large_programs_and_case_folding_are_more_work() {
    let work = |text: &str| {
        let mut total = 0;
        let pay = |work: usize| {
            total += work;
            Ok::<(), BadRegex>(())
        };
        GoRegex::metered(text, pay).unwrap();
        total
    };
    assert!(work(r"\pL{5}") > 10 * work("a+b"));
    assert!(work(r"(?i)\p{Greek}") > 10 * work("a+b"));
    assert!(work("(?i)[^a]") < 10 * work("a+b"));
}

#[test]
fn invalid_patterns_have_gos_error_texts() {
    let bad = [
        ("(", "missing closing ): `(`"),
        ("a(b", "missing closing ): `a(b`"),
        (")", "unexpected ): `)`"),
        ("*", "missing argument to repetition operator: `*`"),
        ("a|*", "missing argument to repetition operator: `*`"),
        ("(?i)+?", "missing argument to repetition operator: `+?`"),
        ("a**", "invalid nested repetition operator: `**`"),
        ("x[a-", "missing closing ]: `[a-`"),
        ("[]", "missing closing ]: `[]`"),
        ("[0z-a]", "invalid character class range: `z-a`"),
        (r"\p{L", r"invalid character class range: `\p{L`"),
        (r"\y", r"invalid escape sequence: `\y`"),
        (r"\é", r"invalid escape sequence: `\é`"),
        (r"[\b]", r"invalid escape sequence: `\b`"),
        (r"\x+1", r"invalid escape sequence: `\x+1`"),
        ("\\", "trailing backslash at end of expression: ``"),
        ("a{1001}", "invalid repeat count: `{1001}`"),
        ("a{2,1}", "invalid repeat count: `{2,1}`"),
        ("(?P<>a)", "invalid named capture: `(?P<>`"),
        ("(?P<a b>a)", "invalid named capture: `(?P<a b>`"),
        ("(?=a)", "invalid or unsupported Perl syntax: `(?=`"),
        ("(?x)a", "invalid or unsupported Perl syntax: `(?x`"),
        ("(?i-)a", "invalid or unsupported Perl syntax: `(?i-)`"),
    ];
    for (pattern, text) in bad {
        let error = GoRegex::new(pattern).unwrap_err();
        assert_eq!(error.to_string(), format!("error parsing regexp: {text}"), "{pattern}");
    }
}

proptest::proptest! {
    #[test]
    fn no_input_panics(text in r"[\[\](){}|*+?\\^$.a-c0-3dDwWsSQExpPi<>&~:é-]{0,24}") {
        let _ = GoRegex::new(&text).map(|pattern| pattern.matches("abc-é[1]"));
    }
}
