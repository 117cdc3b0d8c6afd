//! Mach-O, 64 bits: macOS.

use super::{LeReader, Section};
use crate::region::RegionKind;

const SEGMENT: u64 = 0x19;
const IS_CODE: u64 = 0x8000_0400;

pub(super) fn sections(file: LeReader<'_>) -> Vec<Section> {
    let code = match file.u32(4) {
        0x0100_0007 => RegionKind::X86,
        0x0100_000c => RegionKind::Aarch64,
        _ => return Vec::new(),
    };
    let mut sections = Vec::new();
    let mut command = 32;
    for _ in 0..file.u32(16) {
        let length = file.u32(command + 4);
        if length == 0 {
            break;
        }
        if file.u32(command) == SEGMENT {
            // As many as fit: a damaged count must not run on.
            let count = file.u32(command + 64).min(length / 80);
            sections.extend((0..count).map(|index| section(file, command + 72 + index * 80, code)));
        }
        command += length;
    }
    sections.retain(|section| section.length > 0);
    sections
}

fn section(file: LeReader<'_>, header: u64, code: RegionKind) -> Section {
    let name = file.text(header, 16);
    let address = file.u64(header + 32);
    let length = file.u64(header + 40);
    let position = Some(file.u32(header + 48)).filter(|&position| position != 0);
    let kind = match name.as_str() {
        _ if position.is_none() => RegionKind::Plain,
        _ if file.u32(header + 64) & IS_CODE != 0 => code,
        "__eh_frame" => RegionKind::Unwind,
        "__unwind_info" | "__gcc_except_tab" | "__cstring" | "__gopclntab" => RegionKind::Plain,
        _ => RegionKind::Pointers,
    };
    Section { name, position, length, address: Some(address), kind, parameters: [0; 6] }
}
