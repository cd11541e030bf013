//! Writes faults into source files, each behind `if crate::is_planted(ID)`. Does not know which of them compile.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::path::Path;

use anyhow::Context;
use proc_macro2::Span;
use serde::Deserialize;
use syn::spanned::Spanned;
use syn::visit::{self, Visit};

/// What the switches are, at the end of the `lib.rs` of each crate with faults.
const SWITCH: &str = "
/// Is this fault switched on?
pub fn is_planted(fault: usize) -> bool {
    static ON: std::sync::OnceLock<Option<usize>> = std::sync::OnceLock::new();
    *ON.get_or_init(|| std::env::var(\"PLANTED_FAULT\").ok()?.parse().ok()) == Some(fault)
}
";

/// A fault, as `cargo mutants` lists it.
#[derive(Debug, Deserialize)]
pub struct Fault {
    /// Its place in that list.
    #[serde(skip)]
    pub id: usize,
    pub name: String,
    file: String,
    genre: String,
    #[serde(default)]
    replacement: String,
    span: FaultSpan,
}

#[derive(Debug, Deserialize)]
struct FaultSpan {
    start: Position,
}

#[derive(Debug, Deserialize)]
struct Position {
    line: usize,
    /// From 1.
    column: usize,
}

/// Plants all faults but the broken ones in the copy at `tree`; gives those that found a place.
pub fn plant(
    root: &Path,
    tree: &Path,
    faults: &[Fault],
    broken: &BTreeSet<usize>,
) -> anyhow::Result<BTreeSet<usize>> {
    let mut files: BTreeMap<String, Vec<&Fault>> = BTreeMap::new();
    for fault in faults {
        // A file is written even if all its faults are broken, to take them out again.
        files.entry(fault.file.clone()).or_default().extend((!broken.contains(&fault.id)).then_some(fault));
        let name = fault.file.split('/').nth(1).context("a fault outside the crates")?;
        files.entry(format!("core/{name}/lib.rs")).or_default();
    }
    let mut planted = BTreeSet::new();
    for (file, faults) in files {
        let text = fs::read_to_string(root.join(&file)).with_context(|| format!("cannot read {file}"))?;
        let mut finder = PlaceFinder { source: Source::new(&text), faults, edits: Vec::new() };
        finder.visit_file(&syn::parse_file(&text).with_context(|| format!("cannot parse {file}"))?);
        let mut edits = finder.edits;
        edits.sort_by_key(|edit| (edit.range.start, std::cmp::Reverse(edit.range.end)));
        planted.extend(edits.iter().flat_map(|edit| edit.faults.iter().map(|(id, _)| *id)));
        let switch = if file.ends_with("/lib.rs") { SWITCH } else { "" };
        fs::write(tree.join(file), render(&text, 0..text.len(), &edits) + switch)?;
    }
    Ok(planted)
}

/// A source text by line and column.
struct Source<'a> {
    text: &'a str,
    lines: Vec<usize>,
}

impl<'a> Source<'a> {
    fn new(text: &'a str) -> Self {
        let begins = text.match_indices('\n').map(|(at, _)| at + 1);
        Self { text, lines: std::iter::once(0).chain(begins).collect() }
    }

    /// Where a character is, its column counted from 0.
    fn offset(&self, line: usize, column: usize) -> usize {
        let begin = self.lines[line - 1];
        self.text[begin..].char_indices().nth(column).map_or(self.text.len(), |(at, _)| begin + at)
    }

    fn range(&self, span: Span) -> Range<usize> {
        let start = span.start();
        let end = span.end();
        self.offset(start.line, start.column)..self.offset(end.line, end.column)
    }
}

/// A place in a file with the faults that are planted there, each with what it puts in.
struct Edit {
    range: Range<usize>,
    place: Place,
    faults: Vec<(usize, String)>,
}

enum Place {
    /// A function's body, which returns something else.
    Body,
    /// An expression of two sides with its operator.
    Binary { operator: Range<usize> },
    /// An expression whose operator is left out.
    Unary { operator: Range<usize> },
    /// The pattern of a match arm that is left out, with its guard.
    Arm { pattern_end: usize, guard: Option<Range<usize>> },
    /// The guard of a match arm.
    Guard,
}

struct PlaceFinder<'a> {
    source: Source<'a>,
    faults: Vec<&'a Fault>,
    edits: Vec<Edit>,
}

impl PlaceFinder<'_> {
    /// Takes out the faults of a genre that begin at a place, and plants them there.
    fn add_edit(&mut self, genre: &str, begin: usize, range: Range<usize>, place: Place) {
        let source = &self.source;
        let is_here = |fault: &mut &Fault| {
            let Position { line, column } = fault.span.start;
            fault.genre == genre && source.offset(line, column - 1) == begin
        };
        let faults: Vec<_> = self.faults.extract_if(.., is_here).collect();
        if !faults.is_empty() {
            let faults = faults.into_iter().map(|fault| (fault.id, fault.replacement.clone())).collect();
            self.edits.push(Edit { range, place, faults });
        }
    }

    fn add_body(&mut self, block: &syn::Block) {
        let range = self.source.range(block.span());
        // The span of such a fault is that of the statements.
        if let Some(first) = block.stmts.first() {
            let begin = self.source.range(first.span()).start;
            self.add_edit("FnValue", begin, range, Place::Body);
        }
    }
}

/// Such an expression cannot be put in brackets.
fn has_let(expression: &syn::Expr) -> bool {
    match expression {
        syn::Expr::Let(_) => true,
        syn::Expr::Binary(sides) if matches!(sides.op, syn::BinOp::And(_)) => {
            has_let(&sides.left) || has_let(&sides.right)
        }
        _ => false,
    }
}

impl<'ast> Visit<'ast> for PlaceFinder<'_> {
    fn visit_item_fn(&mut self, function: &'ast syn::ItemFn) {
        // The switches are no constants.
        if function.sig.constness.is_none() {
            self.add_body(&function.block);
            visit::visit_item_fn(self, function);
        }
    }

    fn visit_impl_item_fn(&mut self, function: &'ast syn::ImplItemFn) {
        if function.sig.constness.is_none() {
            self.add_body(&function.block);
            visit::visit_impl_item_fn(self, function);
        }
    }

    fn visit_expr_binary(&mut self, sides: &'ast syn::ExprBinary) {
        if !has_let(&sides.left) && !has_let(&sides.right) {
            let operator = self.source.range(sides.op.span());
            let range = self.source.range(sides.span());
            self.add_edit("BinaryOperator", operator.start, range, Place::Binary { operator });
        }
        visit::visit_expr_binary(self, sides);
    }

    fn visit_expr_unary(&mut self, unary: &'ast syn::ExprUnary) {
        let operator = self.source.range(unary.op.span());
        let range = self.source.range(unary.span());
        self.add_edit("UnaryOperator", operator.start, range, Place::Unary { operator });
        visit::visit_expr_unary(self, unary);
    }

    fn visit_arm(&mut self, arm: &'ast syn::Arm) {
        let (pattern, guard) = match &arm.pat {
            syn::Pat::Guard(guarded) => (&*guarded.pat, Some(self.source.range(guarded.guard.span()))),
            pattern => (pattern, None),
        };
        if let Some(guard) = &guard {
            self.add_edit("MatchArmGuard", guard.start, guard.clone(), Place::Guard);
        }
        let begin = self.source.range(arm.span()).start;
        let pattern_end = self.source.range(pattern.span()).end;
        let end = guard.as_ref().map_or(pattern_end, |guard| guard.end);
        self.add_edit("MatchArm", begin, begin..end, Place::Arm { pattern_end, guard });
        visit::visit_arm(self, arm);
    }
}

/// The text of a range with the edits in it. They are sorted, those around others first.
fn render(text: &str, range: Range<usize>, edits: &[Edit]) -> String {
    let mut out = String::new();
    let mut at = range.start;
    for (index, edit) in edits.iter().enumerate() {
        // The others are in one that was rendered, or outside.
        if edit.range.start >= at && edit.range.end <= range.end {
            out.push_str(&text[at..edit.range.start]);
            out.push_str(&render_edit(text, edit, &edits[index + 1..]));
            at = edit.range.end;
        }
    }
    out + &text[at..range.end]
}

fn render_edit(text: &str, edit: &Edit, inner: &[Edit]) -> String {
    let range = &edit.range;
    let choose = |put_in: &dyn Fn(&str) -> String, else_this: String| {
        let faulty = edit.faults.iter();
        let faulty =
            faulty.map(|(id, new)| format!("if crate::is_planted({id}) {{ {} }} else ", put_in(new)));
        format!("({}{{ {else_this} }})", faulty.collect::<String>())
    };
    match &edit.place {
        Place::Body => {
            let returns = edit.faults.iter();
            let returns = returns.map(|(id, new)| format!(" if crate::is_planted({id}) {{ return {new}; }}"));
            format!("{{{} {}", returns.collect::<String>(), render(text, range.start + 1..range.end, inner))
        }
        Place::Binary { operator } => {
            let left = range.start..operator.start;
            let right = operator.end..range.end;
            let as_written = render(text, left.clone(), inner)
                + &text[operator.clone()]
                + &render(text, right.clone(), inner);
            choose(&|new| format!("{}{new}{}", &text[left.clone()], &text[right.clone()]), as_written)
        }
        Place::Unary { operator } => {
            let operand = operator.end..range.end;
            let as_written = text[operator.clone()].to_owned() + &render(text, operand.clone(), inner);
            choose(&|_| text[operand.clone()].to_owned(), as_written)
        }
        Place::Guard => choose(&str::to_owned, render(text, range.clone(), inner)),
        Place::Arm { pattern_end, guard } => {
            let off = edit.faults.iter().map(|(id, _)| format!("!crate::is_planted({id})"));
            let guard = guard.as_ref().map(|guard| format!("({})", render(text, guard.clone(), inner)));
            let conditions: Vec<String> = off.chain(guard).collect();
            format!("{} if {}", &text[range.start..*pattern_end], conditions.join(" && "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn planted(text: &str, faults: &[(&str, usize, usize, &str)]) -> String {
        let fault = |(id, (genre, line, column, replacement)): (usize, &(&str, usize, usize, &str))| Fault {
            id,
            name: String::new(),
            file: String::new(),
            genre: (*genre).to_owned(),
            replacement: (*replacement).to_owned(),
            span: FaultSpan { start: Position { line: *line, column: *column } },
        };
        let faults: Vec<Fault> = faults.iter().enumerate().map(fault).collect();
        let mut finder =
            PlaceFinder { source: Source::new(text), faults: faults.iter().collect(), edits: Vec::new() };
        finder.visit_file(&syn::parse_file(text).unwrap());
        finder.edits.sort_by_key(|edit| (edit.range.start, std::cmp::Reverse(edit.range.end)));
        render(text, 0..text.len(), &finder.edits)
    }

    #[test]
    fn faults_are_planted_one_in_another_and_the_text_as_written_stays() {
        let text = "fn f(a: bool, b: bool) -> bool {\n    !a && b\n}\n";
        let faults = [("FnValue", 2, 5, "true"), ("BinaryOperator", 2, 8, "||"), ("UnaryOperator", 2, 5, "")];
        assert_eq!(
            planted(text, &faults),
            "fn f(a: bool, b: bool) -> bool { if crate::is_planted(0) { return true; } \n    \
             (if crate::is_planted(1) { !a || b } else { (if crate::is_planted(2) { a } else { !a }) && b })\n}\n"
        );
    }

    #[test]
    fn an_arm_is_left_out_by_its_guard() {
        let text =
            "fn f(a: u8) -> u8 {\n    match a {\n        1 if a > 0 => 2,\n        _ => 3,\n    }\n}\n";
        let faults = [("MatchArm", 3, 9, ""), ("MatchArmGuard", 3, 14, "false")];
        let out = planted(text, &faults);
        let guard = "1 if !crate::is_planted(0) && ((if crate::is_planted(1) { false } else { a > 0 })) => 2";
        assert!(out.contains(guard), "{out}");
    }
}
