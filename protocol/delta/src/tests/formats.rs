//! [`Program`]s as files of Windows, macOS and Go. They have only what patches look at.

use super::programs::{Architecture, ELF_HEADER, IS_CODE, IS_LOADED, LOAD_ADDRESS, Program, elf};

/// Windows counts addresses from here.
const IMAGE_BASE: u64 = LOAD_ADDRESS - 0x1000;
const MACH_O_HEADER: usize = 272;
/// Bytes of the header of Go's table of functions.
const GO_HEADER: usize = 72;

/// Little-endian numbers, each after the one before.
fn words(numbers: &[u32]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

fn put(file: &mut [u8], at: usize, bytes: &[u8]) {
    file[at..at + bytes.len()].copy_from_slice(bytes);
}

/// A name in a field of `N` bytes.
fn name<const N: usize>(text: &str) -> [u8; N] {
    let mut field = [0; N];
    field[..text.len()].copy_from_slice(text.as_bytes());
    field
}

/// PE32+, with a table of where each function begins and ends.
pub(super) fn windows(program: &Program) -> Vec<u8> {
    const OPTIONAL_HEADER: u32 = 32;
    let (mut bytes, data) = program.content(ELF_HEADER);
    let starts = program.starts(ELF_HEADER);
    let distance = |position: usize| (LOAD_ADDRESS - IMAGE_BASE) as u32 + position as u32;
    let unwind = bytes.len();
    for (start, instructions) in starts.iter().zip(&program.functions) {
        bytes.extend(words(&[distance(*start), distance(*start) + instructions * 8, distance(data)]));
    }
    let header = bytes.len();
    let machine: u32 = if program.machine == Architecture::X86 { 0x8664 } else { 0xaa64 };
    bytes.extend(b"PE\0\0");
    bytes.extend(words(&[machine | 3 << 16, 0, 0, 0, OPTIONAL_HEADER]));
    bytes.extend([0; 24]);
    bytes.extend(IMAGE_BASE.to_le_bytes());
    let sections =
        [(".text", ELF_HEADER, data, 0x2000_0000), (".rdata", data, unwind, 0), (".pdata", unwind, header, 0)];
    for (text, start, end, flags) in sections {
        let length = (end - start) as u32;
        let start = start as u32;
        bytes.extend(name::<8>(text));
        bytes.extend(words(&[length, distance(start as usize), length, start, 0, 0, 0, flags]));
    }
    put(&mut bytes, 0, b"MZ");
    put(&mut bytes, 60, &words(&[header as u32]));
    bytes
}

/// Mach-O.
pub(super) fn macos(program: &Program) -> Vec<u8> {
    let (mut bytes, data) = program.content(MACH_O_HEADER);
    let machine = if program.machine == Architecture::X86 { 0x0100_0007 } else { 0x0100_000c };
    let end = bytes.len();
    put(&mut bytes, 0, &words(&[0xfeed_facf, machine, 0, 0, 1]));
    let segment = 32;
    let sections = 104;
    put(&mut bytes, segment, &words(&[0x19, 72 + 2 * 80]));
    put(&mut bytes, segment + 64, &words(&[2]));
    for (at, text, start, end, flags) in
        [(sections, "__text", MACH_O_HEADER, data, 0x8000_0400), (sections + 80, "__const", data, end, 0)]
    {
        put(&mut bytes, at, &name::<16>(text));
        put(&mut bytes, at + 32, &(LOAD_ADDRESS + start as u64).to_le_bytes());
        put(&mut bytes, at + 40, &((end - start) as u64).to_le_bytes());
        put(&mut bytes, at + 48, &words(&[start as u32]));
        put(&mut bytes, at + 64, &words(&[flags]));
    }
    bytes
}

/// ELF, with Go's table of functions (`pclntab`) and the data by which it is found, as Go 1.20 to 1.26 write it.
pub(super) fn go(program: &Program) -> Vec<u8> {
    go_with_lengths(program, &[])
}

/// As Go 1.27 writes it: with lengths between the addresses.
pub(super) fn newer_go(program: &Program) -> Vec<u8> {
    go_with_lengths(program, &[38, 40, 41])
}

/// As a later version may write it: with a word more before the addresses.
pub(super) fn unknown_go(program: &Program) -> Vec<u8> {
    go_with_lengths(program, &[22])
}

/// `lengths`: which words of `moduledata` are lengths that older versions do not have.
fn go_with_lengths(program: &Program, lengths: &[usize]) -> Vec<u8> {
    let (mut bytes, data) = program.content(ELF_HEADER);
    let starts = program.starts(ELF_HEADER);
    let count = starts.len() as u32;
    let mut names = vec![];
    let mut counters = vec![0];
    let mut functions = vec![];
    let mut descriptions = vec![];
    for (function, (start, instructions)) in starts.iter().zip(&program.functions).enumerate() {
        let code = (start - ELF_HEADER) as u32;
        let name = names.len() as u32;
        names.extend(format!("main.function{function}\0").bytes());
        functions.extend([code, count * 8 + 4 + descriptions.len() as u32 * 4]);
        // The tables by program counter are longer if the function is.
        let tables = [0, 1, 2].map(|_| {
            let at = counters.len() as u32;
            counters.extend((0..*instructions as u8 / 4).chain([0]));
            at
        });
        let line = function as u32 * 10;
        descriptions.extend([code, name, 0, 0, tables[0], tables[1], tables[2], 1, 0, line, 1 << 24]);
        descriptions.extend([tables[0], function as u32 * 8]);
    }
    functions.push((data - ELF_HEADER) as u32);
    names.resize(names.len().next_multiple_of(16), 0);
    counters.resize(counters.len().next_multiple_of(16), 0);

    let table = bytes.len().next_multiple_of(16);
    bytes.resize(table, 0);
    let counters_at = (GO_HEADER + names.len()) as u64;
    let functions_at = counters_at + counters.len() as u64;
    bytes.extend([0xf1, 0xff, 0xff, 0xff, 0, 0, 1, 8]);
    let header = [count.into(), 1, 0, GO_HEADER as u64, counters_at, counters_at, counters_at, functions_at];
    bytes.extend(header.iter().flat_map(|number| number.to_le_bytes()));
    bytes.extend([names, counters, words(&functions), words(&descriptions)].concat());
    let function_data = bytes.len();
    bytes.extend((0..count * 8).map(|at| at as u8));

    let module = bytes.len().next_multiple_of(16);
    bytes.resize(module, 0);
    let address = |position: usize| LOAD_ADDRESS + position as u64;
    let mut found_by = vec![0; 22];
    found_by[0] = address(table);
    found_by[1] = address(table + GO_HEADER);
    found_by.extend([address(ELF_HEADER), address(data)]);
    // Data, memory, the types and constants are not looked at.
    found_by.extend([address(module); 16]);
    found_by.push(address(function_data));
    for &index in lengths {
        found_by.insert(index, 0x1234);
    }
    found_by.resize(56, 0);
    bytes.extend(found_by.iter().flat_map(|number| number.to_le_bytes()));
    let sections = [
        (".text", IS_CODE | IS_LOADED, ELF_HEADER),
        (".data", IS_LOADED, data),
        (".gopclntab", IS_LOADED, table),
        (".noptrdata", IS_LOADED, module),
    ];
    elf(program.machine, bytes, &sections)
}
