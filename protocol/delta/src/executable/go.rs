//! Go: every program has a table of its functions (`pclntab`), and types that refer to each other by offset.
//!
//! `pclntab` begins with a header, followed by names, tables by program counter, and the functions. The start addresses
//! of the code and the types are in `moduledata`, which is found by its first two pointers: they point to `pclntab` and
//! to the names.

use super::{LeReader, Section};
use crate::region::RegionKind;

/// The magic number of Go's function table (`pclntab`) in Go 1.20 and later.
const MAGIC: u64 = 0xffff_fff1;
const HEADER_LENGTH: u64 = 0x48;

/// Indices of the words in Go's `moduledata` that hold the start and the end address of the code.
const TEXT: u64 = 22;
const TEXT_END: u64 = 23;
/// Number of addresses in Go's `moduledata` between the end of the code and the address of the types. Some versions of
/// Go have lengths between the addresses, but the order is always the same.
const ADDRESSES_BEFORE_TYPES: usize = 13;
/// Number of words of `moduledata` that are inspected.
const WORDS: u64 = 50;

/// Refines the `sections` of a Go program: splits the function table (`pclntab`) into its sub-tables, and marks the
/// sections with type data. Returns `false` if a sub-table or the type data was not found. Does nothing for other
/// programs.
pub(super) fn refine(file: LeReader<'_>, sections: &mut Vec<Section>) -> bool {
    let Some(table) = find_table(file, sections) else {
        return !sections.iter().any(|section| section.name.ends_with("gopclntab"));
    };
    let Some(module) = find_module(file, sections, &table) else { return false };
    let word = |index: u64| file.u64(module + 8 * index);
    let start = table.address.unwrap_or_default();
    let position = table.position.unwrap_or_default();
    let header = |index: u64| file.u64(position + 8 + 8 * index);
    let count = header(0);
    let names = header(3);
    let tables = header(6);
    let functions = header(7);
    let descriptions = functions.saturating_add(count.saturating_mul(8)).saturating_add(4);
    let text = word(TEXT);
    let text_end = word(TEXT_END);
    let is_code =
        |section: &Section| matches!(section.kind, RegionKind::X86 | RegionKind::Aarch64) && section.contains(text);
    if descriptions >= table.length || text >= text_end || !sections.iter().any(is_code) {
        return false;
    }
    // All data is behind the code, so that a length is lower than the address of any data.
    let mut addresses = (TEXT_END + 1..WORDS).map(word).filter(|&word| word >= text_end).skip(ADDRESSES_BEFORE_TYPES);
    let mut next = || addresses.next().unwrap_or_default();
    let types = next();
    let types_end = next();
    let _constants = next();
    let function_data = next();
    let end = function_data.checked_sub(start).filter(|end| (descriptions..table.length).contains(end));
    let end = end.unwrap_or(table.length);
    let part = |from: u64, to: u64, kind, parameters| {
        let position = Some(position + from);
        let address = Some(start + from);
        Section { name: "pclntab".into(), position, length: to - from, address, kind, parameters }
    };

    // Cut the table out of its section: in some formats it has none of its own, and types may follow it.
    if let Some(owner) = sections.iter_mut().find(|section| section.contains(start)) {
        owner.length = start - owner.address.unwrap_or_default();
    }
    sections.push(part(0, functions, RegionKind::Plain, [0; 6]));
    sections.push(part(functions, descriptions, RegionKind::Offsets, [text, start + functions, 0, 0, 0, 0]));
    let bases =
        [text, start.wrapping_add(names), start.wrapping_add(tables), function_data, position + functions, count];
    sections.push(part(descriptions, end, RegionKind::GoFunctions, bases));
    sections.push(part(end, table.length, table.kind, table.parameters));

    let mut has_types = false;
    for section in sections.iter_mut() {
        if section.name.ends_with("typelink") {
            section.kind = RegionKind::Offsets;
            section.parameters = [types, types, 0, 0, 0, 0];
        } else if matches!(section.kind, RegionKind::Pointers | RegionKind::Mixed) && section.contains(types) {
            section.kind = RegionKind::Mixed;
            let types_length = types_end.wrapping_sub(types);
            let text_length = text_end.wrapping_sub(text);
            section.parameters = [0, types, types_length, text, text_length, 0];
            has_types = true;
        }
    }
    sections.retain(|section| section.length > 0);
    sections.sort_by_key(|section| section.address);
    has_types
}

/// The file offsets within `section` that are multiples of `step` and have at least `length` bytes of the section after
/// them.
fn positions(section: &Section, step: usize, length: u64) -> impl Iterator<Item = u64> + use<> {
    let start = section.position.unwrap_or_default();
    let end = if section.position.is_some() { start + section.length } else { 0 };
    (start.next_multiple_of(step as u64)..(end + 1).saturating_sub(length)).step_by(step)
}

/// Finds Go's function table (`pclntab`). The result extends to the end of the section that contains the table.
fn find_table(file: LeReader<'_>, sections: &[Section]) -> Option<Section> {
    // The last byte is the size of a pointer, the one before it that of the shortest instruction.
    let is_header = |at: &u64| {
        file.u64(*at) & 0xfff8_ffff_ffff_ffff == 0x0800_0000_0000_0000 | MAGIC && file.u64(at + 32) == HEADER_LENGTH
    };
    let is_data = |section: &&Section| {
        !matches!(section.kind, RegionKind::X86 | RegionKind::Aarch64) && section.address.is_some()
    };
    sections.iter().filter(is_data).find_map(|section| {
        let at = positions(section, 16, HEADER_LENGTH).find(is_header)?;
        let before = at - section.position?;
        let address = Some(section.address? + before);
        Some(Section { position: Some(at), address, length: section.length - before, ..section.clone() })
    })
}

/// Finds the file offset of Go's `moduledata`, by its pointers into the function table `table`.
fn find_module(file: LeReader<'_>, sections: &[Section], table: &Section) -> Option<u64> {
    let start = table.address?;
    let names = start.wrapping_add(file.u64(table.position? + 8 + 8 * 3));
    let is_module = |at: &u64| file.u64(*at) == start && file.u64(at + 8) == names;
    let mut data = sections.iter().filter(|section| matches!(section.kind, RegionKind::Pointers | RegionKind::Mixed));
    data.find_map(|section| positions(section, 8, 8 * WORDS).find(is_module))
}
