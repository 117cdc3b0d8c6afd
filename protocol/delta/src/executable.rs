//! Finds the regions of executables. Only the creator does this: the applier gets the list.
//!
//! Example: the section `.text` of an x86-64 ELF file becomes a region of x86-64 code, and `.eh_frame` one of unwind
//! tables. Unrecognised parts are left out, and so count as plain bytes. A wrong guess makes a patch larger, never
//! wrong.

mod elf;
mod go;
mod macho;
mod pe;

use std::collections::BTreeSet;

use crate::region::{ImageRegion, MAX_REGIONS, RegionKind};

/// A section of an executable, with the load address that the executable states.
#[derive(Clone, Debug, Default)]
struct Section {
    name: String,
    /// Offset in the file; `None` if the section has no bytes in the file.
    position: Option<u64>,
    length: u64,
    /// Load address, or `None` if the section is not loaded.
    address: Option<u64>,
    kind: RegionKind,
    /// The parameters of the [`RegionKind`], with addresses as the executable states them. Parameter 0 of a pointer
    /// section is filled in later.
    parameters: [u64; 6],
}

impl Section {
    fn end(&self) -> u64 {
        self.address.unwrap_or_default().saturating_add(self.length)
    }

    fn contains(&self, address: u64) -> bool {
        self.address.is_some_and(|start| start <= address) && address < self.end()
    }
}

/// Reads little-endian numbers from a file. Reads out of bounds return zero.
#[derive(Clone, Copy)]
struct LeReader<'a>(&'a [u8]);

impl LeReader<'_> {
    fn array<const N: usize>(self, at: u64) -> [u8; N] {
        let found = usize::try_from(at).ok().and_then(|at| self.0.get(at..)?.first_chunk());
        found.copied().unwrap_or([0; N])
    }

    fn u16(self, at: u64) -> u64 {
        u16::from_le_bytes(self.array(at)).into()
    }

    fn u32(self, at: u64) -> u64 {
        u32::from_le_bytes(self.array(at)).into()
    }

    fn u64(self, at: u64) -> u64 {
        u64::from_le_bytes(self.array(at))
    }

    /// Reads the NUL-terminated text at offset `at`, at most `max` bytes long.
    fn text(self, at: u64, max: usize) -> String {
        let rest = usize::try_from(at).ok().and_then(|at| self.0.get(at..)).unwrap_or_default();
        let text = rest[..rest.len().min(max)].split(|&byte| byte == 0).next().unwrap_or_default();
        String::from_utf8_lossy(text).into_owned()
    }
}

/// Parses the sections of an executable. The flag is `false` if some tables were not found.
fn sections(file: &[u8]) -> (Vec<Section>, bool) {
    let bytes = LeReader(file);
    let mut sections = if file.starts_with(b"\x7fELF\x02\x01") {
        elf::sections(bytes)
    } else if file.starts_with(b"MZ") {
        pe::sections(bytes)
    } else if file.starts_with(&0xfeed_facfu32.to_le_bytes()) {
        macho::sections(bytes)
    } else {
        Vec::new()
    };
    let length = file.len() as u64;
    sections.retain(|section| section.position.is_none_or(|at| at.saturating_add(section.length) <= length));
    sections.sort_by_key(|section| section.address);
    let is_parsed = go::refine(bytes, &mut sections);
    (sections, is_parsed)
}

/// Whether the parser found all expected tables in the executables in `file`. `false` for a Go program with an
/// unrecognised table, probably built by a new version of Go. Patches for such a program are larger than necessary.
pub fn is_fully_parsed(file: &[u8]) -> bool {
    programs(file).into_iter().all(|(_, program)| sections(program).1)
}

/// The executables in `file`, each with its offset. A macOS universal binary has one for each processor architecture.
fn programs(file: &[u8]) -> Vec<(u32, &[u8])> {
    const MAX_PROGRAMS: u32 = 8;
    let number = |at: usize| file.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |bytes| u32::from_be_bytes(*bytes));
    // Java class files have the same magic number, but their next number is larger.
    if number(0) != 0xcafe_babe || number(4) > MAX_PROGRAMS {
        return vec![(0, file)];
    }
    let program = |index: u32| {
        let header = 8 + 20 * index as usize;
        let start = number(header + 8);
        let length = number(header + 12);
        Some((start, file.get(start as usize..)?.get(..length as usize)?))
    };
    (0..number(4)).filter_map(program).collect()
}

/// Finds the executables anywhere in the old and the new files, each with its position in its image. Leaves out those that
/// both images have, because their regions would only make the patch larger.
pub(crate) fn changed_programs(files: [Vec<(u32, &[u8])>; 2]) -> [Vec<(u32, &[u8])>; 2] {
    let [old, new] = files.map(|files| {
        let programs = files.into_iter().flat_map(|(position, file)| {
            embedded_programs(file).map(move |(at, length)| (position + at as u32, &file[at..], length))
        });
        programs.map(|(position, rest, length)| (position, rest, *blake3::hash(&rest[..length]).as_bytes())).collect()
    });
    [(&old, &new), (&new, &old)].map(|(these, others): (&Vec<_>, &Vec<_>)| {
        let others: BTreeSet<_> = others.iter().map(|(_, _, hash)| hash).collect();
        these
            .iter()
            .filter(|(_, _, hash)| !others.contains(hash))
            .map(|&(position, rest, _)| (position, rest))
            .collect()
    })
}

/// The offset of each executable in `file`, and its length up to the end of its last section.
fn embedded_programs(file: &[u8]) -> impl Iterator<Item = (usize, usize)> {
    let is_magic =
        |bytes: &[u8]| matches!(bytes.first_chunk(), Some(b"\x7fELF" | b"MZ\x90\0" | b"MZx\0" | b"\xcf\xfa\xed\xfe"));
    let mut next = 0;
    std::iter::from_fn(move || {
        loop {
            let first_bytes = memchr::memchr3_iter(0x7f, b'M', 0xcf, &file[next..]);
            let at = first_bytes.map(|at| next + at).find(|&at| at == 0 || is_magic(&file[at..]))?;
            let ends =
                sections(&file[at..]).0.into_iter().filter_map(|section| Some(section.position? + section.length));
            let length = ends.max().unwrap_or(0) as usize;
            next = at + length.max(1);
            if length > 0 {
                return Some((at, length));
            }
        }
    })
}

/// The lowest address in an image. Above zero, so that address 0 can mean "not loaded".
const FIRST_ADDRESS: u64 = 0x1000;
const PAGE: u64 = 0x1000;

/// Finds the regions of an image. `files` lists the image's files, each with its position in the image.
pub(crate) fn regions(files: &[(u32, &[u8])]) -> Vec<ImageRegion> {
    let mut regions = Vec::new();
    let mut next_address = FIRST_ADDRESS;
    let programs = files
        .iter()
        .flat_map(|(position, file)| programs(file).into_iter().map(move |(at, program)| (position + at, program)));
    for (position, program) in programs {
        let (sections, _) = sections(program);
        let loaded = || sections.iter().filter_map(|section| Some((section.address?, section.end())));
        let start = loaded().map(|(start, _)| start).min().unwrap_or_default() / PAGE * PAGE;
        let end = loaded().map(|(_, end)| end).max().unwrap_or_default();
        let size = end.saturating_sub(start).saturating_add(2 * PAGE) / PAGE * PAGE;
        // The format has 32 bits for addresses, and not much more for their shift.
        let fits = next_address.saturating_add(size) < u32::MAX.into() && start < 1 << 36;
        if sections.is_empty() || !fits || regions.len() + sections.len() > MAX_REGIONS {
            continue;
        }
        let shift = next_address.wrapping_sub(start);
        regions.extend(sections.iter().map(|section| to_region(section, position, shift)));
        next_address += size;
    }
    regions
}

/// Converts a section to a region of the image, and adds `shift` to its addresses.
fn to_region(section: &Section, position: u32, shift: u64) -> ImageRegion {
    let mut parameters = section.parameters;
    // These parameters are addresses, too.
    let addresses: &[usize] = match section.kind {
        RegionKind::Offsets => &[0, 1],
        RegionKind::Mixed => &[1, 3],
        RegionKind::GoFunctions => &[0, 1, 2, 3],
        _ => &[],
    };
    for &at in addresses.iter().filter(|&&at| section.parameters[at] != 0) {
        parameters[at] = parameters[at].wrapping_add(shift);
    }
    match section.kind {
        RegionKind::Pointers | RegionKind::Symbols | RegionKind::Mixed => parameters[0] = shift,
        RegionKind::GoFunctions => parameters[4] += u64::from(position),
        _ => {}
    }
    ImageRegion {
        position: section.position.map_or(ImageRegion::NO_BYTES, |at| at as u32 + position),
        length: section.length as u32,
        address: section.address.map_or(0, |address| address.wrapping_add(shift) as u32),
        kind: section.kind,
        parameters,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file with numbers and texts at the given offsets.
    fn file(length: usize, numbers: &[(usize, u32)], texts: &[(usize, &str)]) -> Vec<u8> {
        let mut file = vec![0; length];
        for &(at, number) in numbers {
            file[at..at + 4].copy_from_slice(&number.to_le_bytes());
        }
        for &(at, text) in texts {
            file[at..at + text.len()].copy_from_slice(text.as_bytes());
        }
        file
    }

    /// Kind, position, length and address of each region.
    fn found(file: &[u8]) -> Vec<(RegionKind, u32, u32, u32)> {
        let regions = regions(&[(0, file)]);
        regions.into_iter().map(|region| (region.kind, region.position, region.length, region.address)).collect()
    }

    #[test]
    fn code_is_found_in_a_mach_o_file() {
        let numbers = [
            (0, 0xfeed_facf),
            (4, 0x0100_000c),  // AArch64
            (16, 1),           // one command:
            (32, 0x19),        // a segment
            (36, 72 + 80),     // its length
            (96, 1),           // one section
            (104 + 32, 0x800), // address
            (104 + 40, 400),   // length
            (104 + 48, 500),   // position
            (104 + 64, 0x400), // code
        ];
        assert_eq!(found(&file(1000, &numbers, &[(104, "__text")])), [(RegionKind::Aarch64, 500, 400, 0x1800)]);
    }

    #[test]
    fn code_and_memory_are_found_in_a_windows_program() {
        let numbers = [
            (60, 64),                // the header
            (68, 0x1_8664),          // x86-64, one section
            (84, 48),                // length of the optional header, which ends at 136
            (136 + 8, 600),          // length in memory
            (136 + 12, 0x2000),      // address
            (136 + 16, 512),         // length in the file
            (136 + 20, 400),         // position
            (136 + 36, 0x2000_0000), // code
        ];
        let file = file(1000, &numbers, &[(0, "MZ"), (64, "PE"), (136, ".text")]);
        let expected = [(RegionKind::X86, 400, 512, 0x1000), (RegionKind::Plain, ImageRegion::NO_BYTES, 88, 0x1200)];
        assert_eq!(found(&file), expected);
    }

    #[test]
    fn a_universal_file_has_the_regions_of_each_of_its_programs() {
        let numbers = [(0, 0xfeed_facf), (4, 0x0100_0007), (16, 1), (32, 0x19), (36, 152), (96, 1)];
        let section = [(104 + 32, 0x800), (104 + 40, 500), (104 + 48, 500), (104 + 64, 0x400)];
        let program = file(1000, &[&numbers[..], &section].concat(), &[]);
        let header: [u32; 12] = [0xcafe_babe, 2, 0, 0, 48, 1000, 0, 0, 0, 1048, 1000, 0];
        let universal: Vec<u8> =
            header.iter().flat_map(|number| number.to_be_bytes()).chain([&program[..], &program].concat()).collect();
        assert_eq!(regions(&[(0, &universal)]), regions(&[(48, &program), (1048, &program)]));
        assert_eq!(regions(&[(0, &universal[..900])]), []);
    }

    #[test]
    fn files_do_not_share_addresses() {
        let numbers = [(0, 0xfeed_facf), (4, 0x0100_0007), (16, 1), (32, 0x19), (36, 152), (96, 1)];
        let section = [(104 + 32, 0x800), (104 + 40, 5000), (104 + 48, 500), (104 + 64, 0x400)];
        let file = file(6000, &[&numbers[..], &section].concat(), &[]);
        let regions = regions(&[(0, &file), (6000, &file)]);
        assert!(regions[1].address > regions[0].address + 5000);
        assert_eq!(regions[1].position, 6500);
    }
}
