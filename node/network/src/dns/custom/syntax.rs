//! Parses the syntax of a Corefile: words, lines and blocks in braces.
//!
//! It does no I/O, and must not depend on the meaning of any directive.

/// The maximum nesting depth of `{ … }` blocks in a Corefile.
const MAX_DEPTH: usize = 8;

/// One directive of a CoreDNS configuration: its name and arguments, which are on one line, and the directives in the block that follows
/// it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Directive {
    pub(super) line: usize,
    pub(super) name: String,
    pub(super) arguments: Vec<String>,
    pub(super) block: Vec<Directive>,
}

impl Directive {
    pub(super) fn arguments(&self) -> Vec<&str> {
        self.arguments.iter().map(String::as_str).collect()
    }

    /// Returns the name of this Corefile directive, followed by its arguments.
    pub(super) fn words(&self) -> impl Iterator<Item = &str> {
        let words = std::iter::once(&self.name).chain(&self.arguments);
        words.map(String::as_str)
    }
}

/// A syntax error in a Corefile.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum SyntaxError {
    #[error("a quotation mark is not closed")]
    OpenQuote,
    #[error("a '{{' is not closed; put a space before and after each brace")]
    OpenBlock,
    #[error("a '}}' closes nothing; put a space before and after each brace")]
    StrayClose,
    #[error("a '{{' follows nothing")]
    StrayOpen,
    #[error("blocks are nested more than {MAX_DEPTH} deep")]
    TooDeep,
}

/// A syntax error in a Corefile, with its line number.
type Failure = (usize, SyntaxError);

enum Token {
    Word(String),
    Open,
    Close,
    EndOfLine,
}

fn tokens(text: &str) -> Result<Vec<(usize, Token)>, Failure> {
    let (mut tokens, mut line) = (Vec::new(), 1);
    let mut rest = text.trim_start_matches('\u{feff}').chars().peekable();
    while let Some(first) = rest.next() {
        match first {
            '\n' => {
                tokens.push((line, Token::EndOfLine));
                line += 1;
            }
            '#' => while rest.next_if(|next| *next != '\n').is_some() {},
            '"' => {
                let mut word = String::new();
                loop {
                    match rest.next().ok_or((line, SyntaxError::OpenQuote))? {
                        '"' => break,
                        '\\' if rest.next_if_eq(&'"').is_some() => word.push('"'),
                        other => word.push(other),
                    }
                }
                let begun = line;
                line += word.matches('\n').count();
                tokens.push((begun, Token::Word(word)));
            }
            _ if first.is_whitespace() => {}
            _ => {
                let mut word = String::from(first);
                let in_word = |next: &char| !next.is_whitespace() && *next != '#';
                word.extend(std::iter::from_fn(|| rest.next_if(in_word)));
                let token = match word.as_str() {
                    "{" => Token::Open,
                    "}" => Token::Close,
                    _ => Token::Word(word),
                };
                tokens.push((line, token));
            }
        }
    }
    Ok(tokens)
}

pub(super) fn parse(text: &str) -> Result<Vec<Directive>, Failure> {
    // The blocks that are open, each with the line of its brace and the directives before it.
    let mut outer: Vec<(usize, Vec<Directive>)> = Vec::new();
    let (mut current, mut in_line) = (Vec::<Directive>::new(), false);
    for (line, token) in tokens(text)? {
        let is_word = matches!(token, Token::Word(_));
        match token {
            Token::Word(word) => match current.last_mut().filter(|_| in_line) {
                Some(directive) => directive.arguments.push(word),
                None => current.push(Directive { line, name: word, ..Directive::default() }),
            },
            Token::Open if current.is_empty() => return Err((line, SyntaxError::StrayOpen)),
            Token::Open if outer.len() == MAX_DEPTH => return Err((line, SyntaxError::TooDeep)),
            Token::Open => outer.push((line, std::mem::take(&mut current))),
            Token::Close => {
                let (_, before) = outer.pop().ok_or((line, SyntaxError::StrayClose))?;
                let block = std::mem::replace(&mut current, before);
                if let Some(owner) = current.last_mut() {
                    owner.block.extend(block);
                }
            }
            Token::EndOfLine => {}
        }
        in_line = is_word;
    }
    match outer.pop() {
        Some((line, _)) => Err((line, SyntaxError::OpenBlock)),
        None => Ok(current),
    }
}
