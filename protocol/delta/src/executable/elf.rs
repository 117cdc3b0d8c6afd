//! ELF, 64 bits, little-endian: Linux and most others.

use super::{LeReader, Section};
use crate::region::RegionKind;

const HEADER_LENGTH: u64 = 64;
const SYMBOL_TABLE: u64 = 2;
const NO_BYTES: u64 = 8;
const IS_LOADED: u64 = 2;
const IS_CODE: u64 = 4;
const IS_THREAD_LOCAL: u64 = 0x400;

pub(super) fn sections(file: LeReader<'_>) -> Vec<Section> {
    let code = match file.u16(18) {
        62 => RegionKind::X86,
        183 => RegionKind::Aarch64,
        _ => return Vec::new(),
    };
    let headers = file.u64(40);
    let header = |index: u64| headers.saturating_add(index * HEADER_LENGTH);
    let names = file.u64(header(file.u16(62)).saturating_add(24));
    (0..file.u16(60)).filter_map(|index| section(file, header(index), names, code)).collect()
}

fn section(file: LeReader<'_>, header: u64, names: u64, code: RegionKind) -> Option<Section> {
    let field = |at: u64| file.u64(header.saturating_add(at));
    let name = file.text(names.saturating_add(file.u32(header)), 64);
    let type_ = file.u32(header.saturating_add(4));
    let flags = field(8);
    let address = field(16);
    let position = field(24);
    let length = field(32);
    let has_bytes = type_ != NO_BYTES;
    if length == 0 || (!has_bytes && flags & IS_THREAD_LOCAL != 0) {
        return None;
    }
    let mut parameters = [0; 6];
    let is_loaded = flags & IS_LOADED != 0;
    let kind = match name.as_str() {
        _ if !has_bytes => RegionKind::Plain,
        _ if type_ == SYMBOL_TABLE => RegionKind::Symbols,
        _ if !is_loaded => return None,
        _ if flags & IS_CODE != 0 => code,
        ".dynsym" => RegionKind::Symbols,
        ".eh_frame" => RegionKind::Unwind,
        ".eh_frame_hdr" => {
            parameters[..2].fill(address);
            RegionKind::Offsets
        }
        ".dynstr" | ".gnu.hash" | ".gnu.version" | ".interp" | ".gcc_except_table" | ".gopclntab" => RegionKind::Plain,
        _ => RegionKind::Pointers,
    };
    let position = has_bytes.then_some(position);
    Some(Section { name, position, length, address: is_loaded.then_some(address), kind, parameters })
}
