//! PE32+: Windows.

use super::{LeReader, Section};
use crate::region::RegionKind;

const IS_CODE: u64 = 0x2000_0000;

pub(super) fn sections(file: LeReader<'_>) -> Vec<Section> {
    let header = file.u32(60);
    if file.array(header) != *b"PE\0\0" {
        return Vec::new();
    }
    let code = match file.u16(header + 4) {
        0x8664 => RegionKind::X86,
        0xaa64 => RegionKind::Aarch64,
        _ => return Vec::new(),
    };
    let optional = header + 24;
    let image_base = file.u64(optional + 24);
    let table = optional + file.u16(header + 20);
    let mut sections = Vec::new();
    for index in 0..file.u16(header + 6) {
        let header = table + index * 40;
        let name = file.text(header, 8);
        let length = file.u32(header + 8);
        let address = image_base.wrapping_add(file.u32(header + 12));
        let stored = file.u32(header + 16);
        let position = file.u32(header + 20);
        let stored = stored.min(length);
        let kind = match name.as_str() {
            _ if file.u32(header + 36) & IS_CODE != 0 => code,
            ".pdata" => RegionKind::Offsets,
            ".reloc" | ".rsrc" => RegionKind::Plain,
            _ => RegionKind::Mixed,
        };
        let parameters = match kind {
            RegionKind::Offsets => [image_base, image_base, 0, 0, 0, 0],
            _ => [0; 6],
        };
        if stored > 0 {
            let position = Some(position);
            let address = Some(address);
            sections.push(Section { name: name.clone(), position, length: stored, address, kind, parameters });
        }
        if length > stored {
            let address = Some(address.wrapping_add(stored));
            sections.push(Section { name, length: length - stored, address, ..Section::default() });
        }
    }
    // Data holds distances from the start of the image: unwind tables, exception tables, jump tables.
    let end = sections.iter().map(Section::end).max().unwrap_or_default();
    for section in sections.iter_mut().filter(|section| section.kind == RegionKind::Mixed) {
        section.parameters = [0, image_base, end.saturating_sub(image_base), 0, 0, 0];
    }
    sections
}
