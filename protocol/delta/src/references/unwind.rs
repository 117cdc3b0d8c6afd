//! `.eh_frame`: for each function, how to unwind the stack.
//!
//! | word | contents | reference |
//! |---|---|---|
//! | 0 | length of the entry | |
//! | 1 | distance back to the common part (`CIE`) | [`FieldKind::Back`] |
//! | 2 | distance to the function | [`FieldKind::FromHere`] |
//! | 3 | length of the function | [`FieldKind::Length`] |

use super::{AddressRef, FieldKind, SearchChunk};
use crate::old::OldReader;

pub(super) fn find(chunk: &SearchChunk<'_>, old: &mut OldReader, found: &mut Vec<AddressRef>) {
    let near = chunk.near;
    let start = chunk.region.position;
    // Is there, `back` bytes before the index, a word that points back at a common part?
    let mut is_entry = |index: usize, back: usize| {
        let word = near.word_before(index, back);
        let position =
            (chunk.position + index as u32).checked_sub(back as u32).filter(|&position| position >= start + 4);
        let Some(common) = position.and_then(|position| position.checked_sub(word)).filter(|&common| common >= start)
        else {
            return false;
        };
        // A common part has a zero where entries have the distance. Its length is short.
        word != 0 && word.is_multiple_of(4) && old.word(common + 4) == 0 && (9..0x400).contains(&old.word(common))
    };
    let mut at = chunk.aligned(4);
    while at < chunk.begin_before && at + 4 <= chunk.end_by {
        let word = near.word(at);
        if is_entry(at, 0) {
            found.push(AddressRef::new(at, FieldKind::Back, chunk.address(at).wrapping_sub(word)));
        } else if is_entry(at, 4) {
            let target = chunk.address(at).wrapping_add(word);
            if chunk.image.is_loaded(target) {
                found.push(AddressRef::new(at, FieldKind::FromHere, target));
            }
        } else if is_entry(at, 8) {
            let target = chunk.address(at).wrapping_sub(4).wrapping_add(near.word_before(at, 4));
            if chunk.image.is_loaded(target) {
                found.push(AddressRef::new(at, FieldKind::Length, target));
            }
        }
        at += 4;
    }
}
