//! Go's description of each function, in `pclntab`.
//!
//! A table lists all functions with the position of their description. A description is a list of words:
//!
//! | word | contents |
//! |---|---|
//! | 0 | the function's code, counted from the start of all code |
//! | 1 | its name, counted from the start of all names |
//! | 4 to 6 | tables by program counter, counted from their start |
//! | 7 | how many such tables follow |
//! | 8, 9 | source file and line |
//! | 11 ... | the tables that word 7 counts |
//! | then | function data, counted from its start, or -1 |

use super::{AddressRef, FieldKind, SearchChunk};
use crate::old::OldReader;

/// The location of a Go program's table of functions in `pclntab`, and its number of entries.
#[derive(Clone, Copy)]
struct FunctionTable {
    position: u32,
    count: u32,
}

impl FunctionTable {
    /// Reads the position of the description of function number `index`, from the second half of its 8-byte table
    /// entry.
    fn description(self, index: u32, old: &mut OldReader) -> u32 {
        let entry = self.position.wrapping_add(index.wrapping_mul(8));
        self.position.wrapping_add(old.word(entry.wrapping_add(4)))
    }

    fn description_after(self, index: u32, old: &mut OldReader) -> Option<u32> {
        (index + 1 < self.count).then(|| self.description(index + 1, old))
    }

    /// Reads the number of program counter tables in the function description at `description`, capped at 64. Real
    /// programs have a few.
    fn table_count(description: u32, old: &mut OldReader) -> u32 {
        old.word(description.wrapping_add(28)).min(64)
    }

    /// The index of the last function whose description begins at or before `position`.
    fn function_at(self, position: u32, old: &mut OldReader) -> u32 {
        let mut first = 0;
        let mut end = self.count;
        while end - first > 1 {
            let middle = first + (end - first) / 2;
            if self.description(middle, old) <= position {
                first = middle;
            } else {
                end = middle;
            }
        }
        first
    }
}

pub(super) fn find(chunk: &SearchChunk<'_>, old: &mut OldReader, found: &mut Vec<AddressRef>) {
    let parameters = &chunk.region.parameters;
    let functions = FunctionTable { position: parameters[4] as u32, count: parameters[5] as u32 };
    if functions.count == 0 {
        return;
    }
    let mut at = chunk.aligned(4);
    let mut function = functions.function_at(chunk.position + at as u32, old);
    let mut start = functions.description(function, old);
    let mut next = functions.description_after(function, old);
    let mut tables = FunctionTable::table_count(start, old);
    while at < chunk.begin_before && at + 4 <= chunk.end_by {
        let position = chunk.position + at as u32;
        if let Some(reached) = next.filter(|&next| next <= position) {
            function += 1;
            start = reached;
            next = functions.description_after(function, old);
            tables = FunctionTable::table_count(start, old);
        }
        if start <= position {
            let word = chunk.near.word(at);
            if let Some(field) = field((position - start) / 4, word, tables) {
                found.push(AddressRef::new(at, field, field.read(word.into(), 0, parameters, 0)));
            }
        }
        at += 4;
    }
}

/// The kind of reference in word `index` of a Go function description; `None` if the word holds no reference.
fn field(index: u32, word: u32, tables: u32) -> Option<FieldKind> {
    match index {
        0 => Some(FieldKind::Offset(0)),
        1 => Some(FieldKind::Offset(1)),
        8 | 9 => Some(FieldKind::Number),
        4..=6 => (word != 0).then_some(FieldKind::Offset(2)),
        11.. if index < 11 + tables => (word != 0).then_some(FieldKind::Offset(2)),
        11.. => (word != u32::MAX).then_some(FieldKind::Offset(3)),
        _ => None,
    }
}
