//! x86-64 code: calls, jumps, and data named by its distance from the instruction.
//!
//! | bytes | instruction |
//! |---|---|
//! | `E8 xx xx xx xx` | call |
//! | `0F 84 xx xx xx xx` | jump if equal |
//! | `48 8D 05 xx xx xx xx` | address of data into a register |

use super::{AddressRef, FieldKind, SearchChunk};
use crate::old::NearBytes;

/// Whether an address field is likely to come next in x86-64 code, given the last two bytes: `before`, then `byte`.
pub(crate) fn expects_reference(before: u8, byte: u8) -> bool {
    let is_call_or_jump = byte & 0xfe == 0xe8;
    let is_conditional_jump = before == 0x0f && byte & 0xf0 == 0x80;
    // The operand's address is a distance from the next instruction: mod = 0, r/m = 5.
    let is_data = byte & 0xc7 == 0x05;
    is_call_or_jump || is_conditional_jump || is_data
}

/// Number of positions that are tested together.
const GROUP_BYTES: usize = 32;

/// Returns a bit mask of the 32 positions from `start` on. A bit is set if a reference is expected at its position.
fn reference_mask(near: NearBytes<'_>, start: usize) -> u32 {
    let mut expected = [0; GROUP_BYTES];
    let bytes = near.before(start, 2, GROUP_BYTES + 1);
    for ((before, byte), expected) in bytes.iter().zip(&bytes[1..]).zip(&mut expected) {
        *expected = u8::from(expects_reference(*before, *byte));
    }
    expected.chunks_exact(8).rev().fold(0, |bits, bytes| {
        let bytes = u64::from_le_bytes(bytes.try_into().expect("8 bytes"));
        // Moves the lowest bit of each byte into the highest byte.
        bits << 8 | (bytes.wrapping_mul(0x0102_0408_1020_4080) >> 56) as u32
    })
}

pub(super) fn find(chunk: &SearchChunk<'_>, found: &mut Vec<AddressRef>) {
    // References do not overlap: the next one begins here or later.
    let mut next = 0;
    for start in (0..chunk.begin_before).step_by(GROUP_BYTES) {
        let mut expected = reference_mask(chunk.near, start);
        while expected != 0 {
            let at = start + expected.trailing_zeros() as usize;
            expected &= expected - 1;
            if at < next {
                continue;
            }
            if at >= chunk.begin_before || at + 4 > chunk.end_by {
                return;
            }
            let target = chunk.address(at).wrapping_add(4).wrapping_add(chunk.near.word(at));
            if chunk.image.is_loaded(target) {
                found.push(AddressRef::new(at, FieldKind::Relative, target));
                next = at + 4;
            }
        }
    }
}
