//! Small programs: functions that call each other, and a table of pointers to them. `formats.rs` makes files of them.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Architecture {
    X86 = 62,
    Aarch64 = 183,
}

impl Architecture {
    pub(super) const ALL: [Architecture; 2] = [Architecture::X86, Architecture::Aarch64];
}

pub(super) struct Program {
    pub(super) machine: Architecture,
    /// For each function: how many instructions it has.
    pub(super) functions: Vec<u32>,
}

/// Numbers that look random, and are always the same.
pub(super) fn noise(seed: u32) -> u32 {
    let mixed = (seed ^ seed >> 15).wrapping_mul(0x2C1B_3C6D);
    (mixed ^ mixed >> 12).wrapping_mul(0x297A_2D39) ^ mixed >> 15
}

/// The address of the first byte of a file.
pub(super) const LOAD_ADDRESS: u64 = 0x40_0000;
pub(super) const ELF_HEADER: usize = 64;
pub(super) const IS_LOADED: u64 = 2;
pub(super) const IS_CODE: u64 = 4;

impl Program {
    pub(super) fn new(machine: Architecture, functions: u32) -> Self {
        Self { machine, functions: (0..functions).map(|function| 4 + noise(function) % 24).collect() }
    }

    /// One function gets longer, and all behind it move.
    pub(super) fn with_longer(mut self, function: usize) -> Self {
        self.functions[function] += 20;
        self
    }

    /// Where each function begins, if the first one begins at `first`.
    pub(super) fn starts(&self, first: usize) -> Vec<usize> {
        let starts = self.functions.iter().scan(first, |next, instructions| {
            let start = *next;
            *next = (start + *instructions as usize * 8).next_multiple_of(16);
            Some(start)
        });
        starts.collect()
    }

    /// 8 bytes: a call of another function, or something else.
    fn instruction(&self, seed: u32, position: usize, starts: &[usize]) -> [u8; 8] {
        let number = noise(seed);
        let distance = starts[number as usize % starts.len()].wrapping_sub(position) as u32;
        let is_call = number >> 16 & 1 == 1;
        let (first, second) = match self.machine {
            // call; mov eax, imm16
            Architecture::X86 if is_call => {
                (distance.wrapping_sub(5) << 8 | 0xe8, distance.wrapping_sub(5) >> 24 | 0x90_9000)
            }
            Architecture::X86 => (0x48 | number << 8 & 0x3f3f_3f00, 0x9090_9090),
            // bl; movz
            Architecture::Aarch64 if is_call => (0x9400_0000 | distance >> 2 & 0x3ff_ffff, 0xd503_201f),
            Architecture::Aarch64 => (0x5280_0000 | number & 0x1f_ffff, 0xd503_201f),
        };
        [first.to_le_bytes(), second.to_le_bytes()].concat().try_into().expect("8 bytes")
    }

    /// The loaded part of the program: a header, which is still empty, the code, and the pointers. Also returns where
    /// the pointers begin.
    pub(super) fn content(&self, header: usize) -> (Vec<u8>, usize) {
        let starts = self.starts(header);
        let mut bytes = vec![0; header];
        for (function, &start) in starts.iter().enumerate() {
            bytes.resize(start, 0xcc);
            for index in 0..self.functions[function] {
                bytes.extend(self.instruction(function as u32 * 1000 + index, bytes.len(), &starts));
            }
        }
        let data = bytes.len().next_multiple_of(16);
        bytes.resize(data, 0xcc);
        for start in &starts {
            bytes.extend((LOAD_ADDRESS + *start as u64).to_le_bytes());
        }
        (bytes, data)
    }

    /// The program as an ELF file.
    pub(super) fn file(&self) -> Vec<u8> {
        let (bytes, data) = self.content(ELF_HEADER);
        elf(self.machine, bytes, &[(".text", IS_CODE | IS_LOADED, ELF_HEADER), (".data", IS_LOADED, data)])
    }
}

/// Adds the list of sections to what is loaded: the name, the flags and the start of each. It ends where the next one
/// begins.
pub(super) fn elf(machine: Architecture, mut file: Vec<u8>, sections: &[(&str, u64, usize)]) -> Vec<u8> {
    let names = file.len();
    let mut headers = vec![0; 64];
    file.push(0);
    for (index, (name, flags, start)) in sections.iter().enumerate() {
        let end = sections.get(index + 1).map_or(names, |next| next.2);
        headers.extend(section_header((file.len() - names) as u32, 1, *flags, *start, end));
        file.extend(name.bytes().chain([0]));
    }
    let name = (file.len() - names) as u32;
    file.extend(b".names\0");
    let list = file.len().next_multiple_of(8);
    file.resize(list, 0);
    headers.extend(section_header(name, 3, 0, names, list));
    file.extend(headers);

    file[..6].copy_from_slice(b"\x7fELF\x02\x01");
    file[18] = machine as u8;
    file[40..48].copy_from_slice(&(list as u64).to_le_bytes());
    file[60] = sections.len() as u8 + 2;
    file[62] = sections.len() as u8 + 1;
    file
}

pub(super) fn section_header(name: u32, type_: u32, flags: u64, start: usize, end: usize) -> Vec<u8> {
    let mut header = [name.to_le_bytes(), type_.to_le_bytes()].concat();
    for field in [flags, LOAD_ADDRESS + start as u64, start as u64, (end - start) as u64, 0, 16, 0] {
        header.extend(field.to_le_bytes());
    }
    header
}
