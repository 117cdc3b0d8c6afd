//! Regions: what the bytes of an image are, and at which addresses they are loaded.
//!
//! An image is one file, or several files that are patched together. Example: a program of 4 KiB with code.
//!
//! | position | length | address | kind |
//! |---|---|---|---|
//! | 0 | 512 | none | plain |
//! | 512 | 3000 | 0x401200 | x86-64 code |
//! | 3512 | 584 | none | plain |
//!
//! The creator finds regions by parsing executables ([`crate::executable`]). The applier gets the list. All addresses
//! of an image are in one space of 32 bits: each executable has a part of it.

use crate::DeltaError;
use crate::coder::PatchCoder;
use crate::model::NumberModel;

/// The kind of content in a region.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RegionKind {
    /// Arbitrary bytes, which are not searched for references.
    #[default]
    Plain,
    /// x86-64 machine code.
    X86,
    /// `AArch64` machine code.
    Aarch64,
    /// Aligned pointers of 64 bits. Adding the region's parameter 0 to a pointer gives an address in the image.
    Pointers,
    /// `.eh_frame`: how to unwind the stack.
    Unwind,
    /// Offsets of 32 bits. Those at even indices are relative to the address in the region's parameter 0, those at odd
    /// indices to parameter 1.
    Offsets,
    /// Go's description of each function. Region parameters 0 to 3 are the base addresses of its offsets: code, names,
    /// program counter tables and function data. Parameter 4 is the position of the table of functions, and parameter 5
    /// its number of entries.
    GoFunctions,
    /// An ELF symbol table. Adding the region's parameter 0 to a symbol's value gives an address in the image.
    Symbols,
    /// Pointers mixed with offsets of 32 bits. The region's parameter 0 is added to pointers. Offsets below parameter 2
    /// are relative to the address in parameter 1; other offsets below parameter 4 are relative to parameter 3.
    Mixed,
}

pub(crate) const REGION_KINDS: usize = 9;

impl RegionKind {
    pub(crate) const ALL: [RegionKind; REGION_KINDS] = [
        RegionKind::Plain,
        RegionKind::X86,
        RegionKind::Aarch64,
        RegionKind::Pointers,
        RegionKind::Unwind,
        RegionKind::Offsets,
        RegionKind::GoFunctions,
        RegionKind::Symbols,
        RegionKind::Mixed,
    ];

    /// Number of `RegionParameters` that a region of this kind uses.
    fn parameter_count(self) -> usize {
        match self {
            RegionKind::Plain | RegionKind::X86 | RegionKind::Aarch64 | RegionKind::Unwind => 0,
            RegionKind::Pointers | RegionKind::Symbols => 1,
            RegionKind::Offsets => 2,
            RegionKind::Mixed => 5,
            RegionKind::GoFunctions => 6,
        }
    }
}

/// The base addresses and bounds of a region, whose meaning depends on its [`RegionKind`].
pub(crate) type RegionParameters = [u64; 6];

/// A range of an image with one kind of content, or a range of memory that has no bytes in the image (`.bss`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ImageRegion {
    /// Position in the image. Memory without bytes (`.bss`) has the position [`ImageRegion::NO_BYTES`].
    pub(crate) position: u32,
    pub(crate) length: u32,
    /// Load address, or 0 if the region is not loaded.
    pub(crate) address: u32,
    pub(crate) kind: RegionKind,
    pub(crate) parameters: RegionParameters,
}

impl ImageRegion {
    pub(crate) const NO_BYTES: u32 = u32::MAX;

    pub(crate) fn end(&self) -> u32 {
        self.position.saturating_add(self.length)
    }

    pub(crate) fn has_bytes(&self) -> bool {
        self.position != Self::NO_BYTES
    }

    /// The address of a position in this region.
    pub(crate) fn address_of(&self, position: u32) -> u32 {
        self.address.wrapping_add(position.wrapping_sub(self.position))
    }
}

/// Maximum number of regions in an image. Bounds the memory for applying a patch: 4 MiB for the regions of both images,
/// including the gaps between them.
pub(crate) const MAX_REGIONS: usize = 1 << 14;

/// An image as a list of regions that covers all its bytes.
#[derive(Clone, Debug)]
pub(crate) struct ImageMap {
    /// Regions with bytes, sorted by position, without gaps.
    regions: Vec<ImageRegion>,
    /// Regions that occupy memory but have no bytes in the image, such as `.bss`.
    memory: Vec<ImageRegion>,
    /// One bit for each 4 KiB of addresses, set if something is loaded there.
    pages: Vec<u64>,
}

impl ImageMap {
    /// Builds the map of an image of `length` bytes. Regions that overlap an earlier one, or the end of the image, are
    /// left out. Gaps become plain regions.
    pub(crate) fn new(list: Vec<ImageRegion>, length: u32) -> Self {
        let (mut with_bytes, memory): (Vec<ImageRegion>, Vec<ImageRegion>) =
            list.into_iter().partition(ImageRegion::has_bytes);
        with_bytes.sort_by_key(|region| region.position);
        let mut regions = Vec::with_capacity(2 * with_bytes.len() + 1);
        let mut position = 0;
        let gap = |position, end: u32| ImageRegion { position, length: end - position, ..ImageRegion::default() };
        for region in with_bytes {
            let fits = u64::from(region.position) + u64::from(region.length) <= u64::from(length);
            if region.position < position || region.length == 0 || !fits {
                continue;
            }
            if region.position > position {
                regions.push(gap(position, region.position));
            }
            position = region.end();
            regions.push(region);
        }
        if position < length || regions.is_empty() {
            regions.push(gap(position, length));
        }
        let mut image = Self { regions, memory, pages: Vec::new() };
        image.pages = image.loaded_pages();
        image
    }

    fn loaded_pages(&self) -> Vec<u64> {
        let mut pages = Vec::new();
        for region in self.regions.iter().chain(&self.memory).filter(|region| region.address != 0) {
            let last = region.address.saturating_add(region.length.saturating_sub(1));
            for page in region.address >> 12..=last >> 12 {
                let slot = (page / 64) as usize;
                if pages.len() <= slot {
                    pages.resize(slot + 1, 0);
                }
                pages[slot] |= 1 << (page % 64);
            }
        }
        pages
    }

    /// Whether any region is loaded in the 4 KiB page of `address`.
    pub(crate) fn is_loaded(&self, address: u32) -> bool {
        self.pages.get((address >> 18) as usize).is_some_and(|pages| pages >> (address >> 12 & 63) & 1 == 1)
    }

    pub(crate) fn regions(&self) -> &[ImageRegion] {
        &self.regions
    }

    pub(crate) fn memory(&self) -> &[ImageRegion] {
        &self.memory
    }

    /// The region that contains `position`. `hint` caches the region's index, because the next lookup usually hits the
    /// same region.
    pub(crate) fn region_at(&self, position: u32, hint: &mut usize) -> &ImageRegion {
        let hinted = &self.regions[*hint];
        if position < hinted.position || position >= hinted.end() {
            *hint = self.regions.partition_point(|region| region.end() <= position).min(self.regions.len() - 1);
        }
        &self.regions[*hint]
    }
}

/// Encodes or decodes the regions in `list`. Each value is stored as its difference from a prediction, which is derived
/// from the old image's regions, `base`.
pub(crate) fn code_regions(
    coder: &mut impl PatchCoder,
    list: &mut Vec<ImageRegion>,
    base: &[ImageRegion],
) -> Result<(), DeltaError> {
    let mut number = NumberModel::new(12);
    let count = number.code(coder, list.len() as u64, 0) as usize;
    if count > MAX_REGIONS {
        return Err(DeltaError::Damaged("too many regions"));
    }
    list.resize(count, ImageRegion::default());
    let mut before = ImageRegion::default();
    let mut base_before = ImageRegion::default();
    let mut memory = 0u32;
    for (at, region) in list.iter_mut().enumerate() {
        let base = base.get(at);
        let context = usize::from(base.is_some());
        let kind = number.code(coder, region.kind as u64, 2 + context) as usize;
        region.kind = *RegionKind::ALL.get(kind).ok_or(DeltaError::Damaged("unknown kind of region"))?;
        let mut code = |value: u64, expected: u64, context: usize| -> u64 {
            expected.wrapping_add(number.code_signed(coder, value.wrapping_sub(expected) as i64, context) as u64)
        };
        let mut code_u32 = |value: u32, expected: u32, context| {
            code(value.into(), expected.into(), context).min(u32::MAX.into()) as u32
        };
        // As far from the region before as in the old list.
        let follow = |get: fn(&ImageRegion) -> u32, otherwise: u32| match base {
            Some(base) => get(base).wrapping_add(get(&before)).wrapping_sub(get(&base_before)),
            None => otherwise,
        };
        region.position = code_u32(region.position, follow(|r| r.position, before.end()), 4 + context);
        let after = before.address.wrapping_add(region.position.wrapping_sub(before.position));
        region.address = code_u32(region.address, follow(|r| r.address, after), 6 + context);
        region.length = code_u32(region.length, base.map_or(0, |base| base.length), 8 + context);
        for i in 0..region.kind.parameter_count() {
            let expected = match base {
                Some(base) if base.kind == region.kind => base.parameters[i],
                _ if before.kind == region.kind => before.parameters[i],
                _ => u64::from(region.address),
            };
            region.parameters[i] = code(region.parameters[i], expected, 10 + context);
        }
        if !region.has_bytes() {
            // Without this limit, a short list could name billions of pages.
            memory = memory.checked_add(region.length).ok_or(DeltaError::Damaged("too much memory"))?;
        }
        before = region.clone();
        base_before = base.cloned().unwrap_or_default();
    }
    Ok(())
}
