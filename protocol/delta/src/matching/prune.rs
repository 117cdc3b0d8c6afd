//! Removes copies that cost more than they save.
//!
//! Example: a copy of 14 bytes from far away, between two that continue each other. Its jump there and the jump back
//! cost 60 bits. As inserted bytes, 14 bytes cost about 20.

use crate::copies::{CopyOp, MAX_COPIES};

/// Cost of an inserted byte after compression, in tenths of a bit. Bytes of a short copy often cost less than others,
/// because they repeat earlier insertions.
const BYTE_COST: i64 = 14;
/// Extra cost of a copied byte that needs a correction, compared with an inserted byte, in tenths of a bit.
const WRONG_BYTE_COST: i64 = 30;
/// Fixed cost of coding a copy, without the jump to its old position, in tenths of a bit.
const COPY_COST: i64 = 80;

/// A copy and where it begins in the new content.
#[derive(Clone, Copy)]
struct PositionedCopy {
    copy: CopyOp,
    to: i64,
}

fn jump_cost(before: PositionedCopy, after: PositionedCopy) -> i64 {
    let distance = |placed: PositionedCopy| i64::from(placed.copy.from) - placed.to;
    if distance(before) == distance(after) {
        return 15;
    }
    let jump = i64::from(after.copy.from) - i64::from(before.copy.from) - i64::from(before.copy.length);
    50 + 10 * i64::from(u64::BITS - jump.unsigned_abs().leading_zeros())
}

pub(super) fn prune(old: &[u8], new: &[u8], copies: Vec<CopyOp>) -> Vec<CopyOp> {
    let mut to = 0;
    let placed: Vec<PositionedCopy> = copies
        .into_iter()
        .map(|copy| {
            let placed = PositionedCopy { copy, to };
            to += i64::from(copy.size());
            placed
        })
        .collect();
    let mut kept: Vec<PositionedCopy> = Vec::new();
    for (at, &this) in placed.iter().enumerate() {
        if let Some(last) = kept.last_mut()
            && this.copy.length < 64
            && saving(old, new, *last, this, placed.get(at + 1).copied()) < 0
        {
            last.copy.insert += this.copy.size();
            continue;
        }
        kept.push(this);
    }
    let mut copies: Vec<CopyOp> = kept.into_iter().map(|placed| placed.copy).collect();
    // The format allows so many copies that only a very large image needs more.
    let mut shortest = 16;
    while copies.len() > MAX_COPIES {
        copies = without_short(&copies, shortest);
        shortest *= 2;
    }
    copies
}

/// Estimates how much the copy `this`, between the copies `last` and `next`, saves over inserting its bytes. In tenths
/// of a bit.
fn saving(old: &[u8], new: &[u8], last: PositionedCopy, this: PositionedCopy, next: Option<PositionedCopy>) -> i64 {
    let from = this.copy.from as usize;
    let to = this.to as usize;
    let length = this.copy.length as usize;
    let equal = old[from..from + length].iter().zip(&new[to..to + length]).filter(|(a, b)| a == b).count() as i64;
    let wrong = length as i64 - equal;
    let jumps = jump_cost(last, this) + next.map_or(0, |next| jump_cost(this, next) - jump_cost(last, next));
    equal * BYTE_COST - wrong * WRONG_BYTE_COST - COPY_COST - jumps
}

fn without_short(copies: &[CopyOp], shortest: u32) -> Vec<CopyOp> {
    let mut kept: Vec<CopyOp> = Vec::new();
    for &copy in copies {
        match kept.last_mut() {
            Some(last) if copy.length < shortest => last.insert += copy.size(),
            _ => kept.push(copy),
        }
    }
    kept
}
