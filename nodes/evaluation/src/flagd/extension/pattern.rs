//! Compiles a regular expression into an automaton that providers run.
//!
//! The engines of Python and JavaScript backtrack, so one attribute could stall a service. They also read patterns
//! differently from a node's engine, `regex-lite`. The automaton takes linear time, and follows that engine: classes,
//! word boundaries and ignoring case know only ASCII.
//!
//! A match may begin at any character, in the last step, and is found on reaching step 0. Each step is a list:
//!
//! | Step | Meaning |
//! |---|---|
//! | `["match"]` | The text matches |
//! | `["read", [first, last, ...], next]` | Reads one character that is in one of these ranges of code points |
//! | `["either", [next, ...]]` | Goes on with all of these steps |
//! | `["between", mask, next]` | Goes on if bit `5 * before + after` is set, where each side is a [`Side`] |

use regex_syntax::ast::{self, AssertionKind, Ast, RepetitionKind, RepetitionRange};
use regex_syntax::hir::{ClassUnicode, ClassUnicodeRange};
use serde_json::{Value as Json, json};

/// Well above what the size limit of a node's engine lets through.
const MAX_STEPS: usize = 20_000;

/// What is on one side of a position in the text.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Edge,
    LineFeed,
    CarriageReturn,
    Word,
    Other,
}

const SIDES: [Side; 5] = [
    Side::Edge,
    Side::LineFeed,
    Side::CarriageReturn,
    Side::Word,
    Side::Other,
];

#[derive(Clone, Copy, Default)]
struct Flags {
    ignore_case: bool,
    multi_line: bool,
    dot_matches_all: bool,
    crlf: bool,
}

impl Flags {
    fn set(&mut self, written: &ast::Flags) {
        let switches = [
            (ast::Flag::CaseInsensitive, &mut self.ignore_case),
            (ast::Flag::MultiLine, &mut self.multi_line),
            (ast::Flag::DotMatchesNewLine, &mut self.dot_matches_all),
            (ast::Flag::CRLF, &mut self.crlf),
        ];
        for (flag, switch) in switches {
            *switch = written.flag_state(flag).unwrap_or(*switch);
        }
    }
}

/// A pattern with its flags applied.
enum Part {
    Read(ClassUnicode),
    Between(u32),
    Sequence(Vec<Part>),
    Either(Vec<Part>),
    /// At least and at most so many times.
    Repeat(Box<Part>, u32, Option<u32>),
}

/// `None` for a pattern that only a node can match.
pub(super) fn steps(pattern: &str, ignore_case: bool) -> Option<Vec<Json>> {
    let syntax = ast::parse::Parser::new().parse(pattern).ok()?;
    let mut flags = Flags {
        ignore_case,
        ..Flags::default()
    };
    let part = part_of(&syntax, &mut flags)?;

    let mut automaton = Automaton(vec![json!(["match"])]);
    let start = automaton.add(&part, 0)?;
    automaton.push(json!(["either", [start]]))?;
    Some(automaton.0)
}

fn part_of(syntax: &Ast, flags: &mut Flags) -> Option<Part> {
    let mut parts_of = |all: &[Ast]| -> Option<Vec<Part>> {
        all.iter().map(|inner| part_of(inner, flags)).collect()
    };

    Some(match syntax {
        Ast::Concat(sequence) => Part::Sequence(parts_of(&sequence.asts)?),
        Ast::Alternation(choice) => Part::Either(parts_of(&choice.asts)?),
        Ast::Empty(_) => Part::Sequence(Vec::new()),
        Ast::Flags(written) => {
            flags.set(&written.flags);
            Part::Sequence(Vec::new())
        }
        Ast::Group(group) => {
            let mut inner_flags = *flags;
            if let Some(written) = group.flags() {
                inner_flags.set(written);
            }
            part_of(&group.ast, &mut inner_flags)?
        }
        Ast::Repetition(repetition) => {
            let (least, most) = match repetition.op.kind {
                RepetitionKind::ZeroOrOne => (0, Some(1)),
                RepetitionKind::ZeroOrMore => (0, None),
                RepetitionKind::OneOrMore => (1, None),
                RepetitionKind::Range(RepetitionRange::Exactly(count)) => (count, Some(count)),
                RepetitionKind::Range(RepetitionRange::AtLeast(least)) => (least, None),
                RepetitionKind::Range(RepetitionRange::Bounded(least, most)) => (least, Some(most)),
            };
            Part::Repeat(Box::new(part_of(&repetition.ast, flags)?), least, most)
        }
        Ast::Assertion(assertion) => Part::Between(mask(&assertion.kind, *flags)),
        Ast::Literal(literal) => Part::Read(folded(class(&[(literal.c, literal.c)]), *flags)),
        Ast::Dot(_) => {
            let unmatched = match (flags.dot_matches_all, flags.crlf) {
                (true, _) => class(&[]),
                (false, true) => class(&[('\n', '\n'), ('\r', '\r')]),
                (false, false) => class(&[('\n', '\n')]),
            };
            Part::Read(negated(unmatched, true))
        }
        Ast::ClassPerl(perl) => Part::Read(perl_class(perl)),
        Ast::ClassBracketed(bracketed) => {
            let ast::ClassSet::Item(item) = &bracketed.kind else {
                return None;
            };
            Part::Read(negated(
                folded(item_class(item)?, *flags),
                bracketed.negated,
            ))
        }
        Ast::ClassUnicode(_) => return None,
    })
}

fn class(ranges: &[(char, char)]) -> ClassUnicode {
    let ranges = ranges.iter();
    ClassUnicode::new(ranges.map(|(first, last)| ClassUnicodeRange::new(*first, *last)))
}

fn negated(mut characters: ClassUnicode, is_negated: bool) -> ClassUnicode {
    if is_negated {
        characters.negate();
    }
    characters
}

/// Adds the other case of ASCII letters. As in a node's engine, a range that has small letters gains only their capitals.
fn folded(mut characters: ClassUnicode, flags: Flags) -> ClassUnicode {
    let other_case = |range: &ClassUnicodeRange| {
        let within = |first: char, last: char| {
            Some((range.start().max(first), range.end().min(last))).filter(|(from, to)| from <= to)
        };
        let capitals =
            within('a', 'z').map(|(from, to)| (from.to_ascii_uppercase(), to.to_ascii_uppercase()));
        let small_letters =
            within('A', 'Z').map(|(from, to)| (from.to_ascii_lowercase(), to.to_ascii_lowercase()));
        capitals.or(small_letters)
    };

    if flags.ignore_case {
        let others: Vec<_> = characters.iter().filter_map(other_case).collect();
        characters.union(&class(&others));
    }
    characters
}

fn item_class(item: &ast::ClassSetItem) -> Option<ClassUnicode> {
    use ast::ClassSetItem as Item;
    Some(match item {
        Item::Empty(_) => class(&[]),
        Item::Literal(literal) => class(&[(literal.c, literal.c)]),
        Item::Range(range) => class(&[(range.start.c, range.end.c)]),
        Item::Perl(perl) => perl_class(perl),
        Item::Ascii(named) => negated(ascii_class(&named.kind), named.negated),
        Item::Union(union) => {
            let mut all = class(&[]);
            for inner in &union.items {
                all.union(&item_class(inner)?);
            }
            all
        }
        Item::Unicode(_) | Item::Bracketed(_) => return None,
    })
}

fn perl_class(perl: &ast::ClassPerl) -> ClassUnicode {
    let kind = match perl.kind {
        ast::ClassPerlKind::Digit => ast::ClassAsciiKind::Digit,
        ast::ClassPerlKind::Space => ast::ClassAsciiKind::Space,
        ast::ClassPerlKind::Word => ast::ClassAsciiKind::Word,
    };
    negated(ascii_class(&kind), perl.negated)
}

fn ascii_class(kind: &ast::ClassAsciiKind) -> ClassUnicode {
    use ast::ClassAsciiKind as Kind;
    let is_member = |character: &char| match kind {
        Kind::Alnum => character.is_ascii_alphanumeric(),
        Kind::Alpha => character.is_ascii_alphabetic(),
        Kind::Ascii => true,
        Kind::Blank => matches!(character, ' ' | '\t'),
        Kind::Cntrl => character.is_ascii_control(),
        Kind::Digit => character.is_ascii_digit(),
        Kind::Graph => character.is_ascii_graphic(),
        Kind::Lower => character.is_ascii_lowercase(),
        Kind::Print => !character.is_ascii_control(),
        Kind::Punct => character.is_ascii_punctuation(),
        Kind::Space => matches!(character, ' ' | '\t'..='\r'),
        Kind::Upper => character.is_ascii_uppercase(),
        Kind::Word => character.is_ascii_alphanumeric() || *character == '_',
        Kind::Xdigit => character.is_ascii_hexdigit(),
    };

    let members = ('\0'..='\x7f').filter(is_member);
    ClassUnicode::new(members.map(|member| ClassUnicodeRange::new(member, member)))
}

/// The pairs of sides between which an assertion holds.
fn mask(kind: &AssertionKind, flags: Flags) -> u32 {
    use AssertionKind as Kind;
    use Side::{CarriageReturn, Edge, LineFeed, Word};
    let holds = |before: Side, after: Side| {
        let is_within_break = flags.crlf && before == CarriageReturn && after == LineFeed;
        let ends_line = |side: Side| {
            let is_break = side == LineFeed || flags.crlf && side == CarriageReturn;
            side == Edge || flags.multi_line && is_break && !is_within_break
        };

        match kind {
            Kind::StartLine => ends_line(before),
            Kind::EndLine => ends_line(after),
            Kind::StartText => before == Edge,
            Kind::EndText => after == Edge,
            Kind::WordBoundary => (before == Word) != (after == Word),
            Kind::NotWordBoundary => (before == Word) == (after == Word),
            Kind::WordBoundaryStart | Kind::WordBoundaryStartAngle => {
                before != Word && after == Word
            }
            Kind::WordBoundaryEnd | Kind::WordBoundaryEndAngle => before == Word && after != Word,
            Kind::WordBoundaryStartHalf => before != Word,
            Kind::WordBoundaryEndHalf => after != Word,
        }
    };

    let pairs = SIDES
        .into_iter()
        .flat_map(|before| SIDES.map(|after| (before, after)));
    (0..)
        .zip(pairs)
        .filter(|(_, (before, after))| holds(*before, *after))
        .map(|(bit, _)| 1 << bit)
        .sum()
}

struct Automaton(Vec<Json>);

impl Automaton {
    /// Returns the step's number, or `None` if there are too many.
    fn push(&mut self, step: Json) -> Option<usize> {
        self.0.push(step);
        (self.0.len() <= MAX_STEPS).then(|| self.0.len() - 1)
    }

    /// Adds steps that match the part and go on with `next`. Returns the first of them.
    fn add(&mut self, part: &Part, next: usize) -> Option<usize> {
        match part {
            Part::Read(characters) => {
                let ends = characters
                    .iter()
                    .flat_map(|range| [range.start(), range.end()].map(u32::from));
                self.push(json!(["read", Vec::from_iter(ends), next]))
            }
            Part::Between(mask) => self.push(json!(["between", mask, next])),
            Part::Sequence(parts) => parts
                .iter()
                .try_rfold(next, |following, inner| self.add(inner, following)),
            Part::Either(parts) => {
                let starts: Option<Vec<usize>> =
                    parts.iter().map(|inner| self.add(inner, next)).collect();
                self.push(json!(["either", starts?]))
            }
            Part::Repeat(inner, least, most) => self.add_repeat(inner, *least, *most, next),
        }
    }

    fn add_repeat(
        &mut self,
        part: &Part,
        least: u32,
        most: Option<u32>,
        next: usize,
    ) -> Option<usize> {
        let mut start = next;
        match most {
            None => {
                // The loop's step must exist before the steps that lead back to it.
                start = self.push(Json::Null)?;
                let again = self.add(part, start)?;
                *self.0.get_mut(start)? = json!(["either", [again, next]]);
            }
            Some(most) => {
                for _ in least..most {
                    let once_more = self.add(part, start)?;
                    start = self.push(json!(["either", [once_more, next]]))?;
                }
            }
        }

        for _ in 0..least {
            let before = self.add(part, start)?;
            if before == start {
                // The part is empty.
                break;
            }
            start = before;
        }
        Some(start)
    }
}
