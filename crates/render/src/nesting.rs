//! Bounds the depth of a Jinja template's syntax tree, before the engine builds it.
//!
//! The engine parses, compiles and drops the tree recursively. It limits nested blocks and brackets,
//! but not chains such as `a + b + c`, `a|f|g`, `not not a` or `elif`, in which each link is one
//! more level. The depth here is an upper bound from the tokens: it ignores operator precedence.

use minijinja::machinery::{Token, tokenize};
use minijinja::syntax::SyntaxConfig;

use remora_model::limits;

/// The levels that a block and the inside of brackets count as. The parser needs that much more
/// stack for them than for an `elif`, which takes 2.5 KiB in a debug build.
const BLOCK_LEVELS: usize = 4;
const BRACKET_LEVELS: usize = 7;

/// Returns the line at which the template exceeds `limits::TEMPLATE_SYNTAX_DEPTH`, if it does.
/// Syntax errors are left to the engine, which parses nothing after them.
pub(super) fn find_too_deep(source: &str) -> Option<usize> {
    let mut nesting = Nesting::default();
    let mut is_keyword = false;
    for (token, span) in tokenize(source, false, SyntaxConfig::default()).map_while(Result::ok) {
        match token {
            Token::Ident(keyword) if is_keyword => nesting.read_keyword(keyword),
            _ => nesting.read(&token),
        }
        is_keyword = matches!(token, Token::BlockStart);
        if nesting.group.depth() > limits::TEMPLATE_SYNTAX_DEPTH {
            let before = source.bytes().take(span.start_offset as usize);
            return Some(before.filter(|byte| *byte == b'\n').count() + 1);
        }
    }
    None
}

#[derive(Default)]
struct Nesting {
    /// The levels of all open blocks and their `elif` branches.
    blocks: usize,
    /// For each open block, the value of `blocks` before it.
    open_blocks: Vec<usize>,
    /// True in a `set` tag, which opens a block unless it has a `=`.
    is_set: bool,
    /// The innermost open group, and those around it.
    group: Group,
    outer: Vec<Group>,
}

/// The comma-separated items in a tag, or in a pair of brackets.
#[derive(Default, Clone, Copy)]
struct Group {
    /// The levels around the group.
    base: usize,
    /// The operators of the current item. A pair of brackets counts as one.
    operators: usize,
    /// The height of the highest closed group in the current item.
    inner: usize,
    /// The height of the highest earlier item.
    earlier: usize,
}

impl Group {
    fn at(base: usize) -> Group {
        Group { base, ..Group::default() }
    }

    fn height(&self) -> usize {
        self.earlier.max(self.operators + self.inner)
    }

    fn depth(&self) -> usize {
        self.base + self.height()
    }
}

impl Nesting {
    /// Reads the first word of a `{% %}` tag.
    fn read_keyword(&mut self, keyword: &str) {
        match keyword {
            "if" | "for" | "with" | "set" | "autoescape" | "filter" | "block" | "macro"
            | "call" => {
                self.open_blocks.push(self.blocks);
                self.blocks += BLOCK_LEVELS;
            }
            "elif" => self.blocks += 1,
            _ if keyword.starts_with("end") => self.close_block(),
            _ => {}
        }
        self.is_set = keyword == "set";
        self.group = Group::at(self.blocks);
    }

    fn close_block(&mut self) {
        self.blocks = self.open_blocks.pop().unwrap_or_default();
    }

    fn read(&mut self, token: &Token<'_>) {
        match token {
            Token::VariableStart | Token::BlockStart => {
                self.outer.clear();
                self.is_set = false;
                self.group = Group::at(self.blocks);
            }
            Token::Assign if self.is_set && self.outer.is_empty() => {
                self.is_set = false;
                self.close_block();
            }
            Token::ParenOpen | Token::BracketOpen | Token::BraceOpen => {
                self.group.operators += 1;
                self.outer.push(self.group);
                self.group = Group::at(self.group.base + self.group.operators + BRACKET_LEVELS);
            }
            Token::ParenClose | Token::BracketClose | Token::BraceClose => {
                if let Some(outer) = self.outer.pop() {
                    self.group = Group { inner: outer.inner.max(self.group.height()), ..outer };
                }
            }
            Token::Comma => {
                self.group = Group { earlier: self.group.height(), ..Group::at(self.group.base) };
            }
            Token::Ident("if" | "and" | "or" | "not" | "in" | "is") => self.group.operators += 1,
            Token::TemplateData(_) | Token::VariableEnd | Token::BlockEnd => {}
            Token::Ident(_) | Token::Str(_) | Token::String(_) | Token::Colon | Token::Assign => {}
            Token::Int(_) | Token::Int128(_) | Token::Float(_) => {}
            _ => self.group.operators += 1,
        }
    }
}
