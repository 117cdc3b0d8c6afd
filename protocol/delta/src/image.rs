//! Codes one image: all stages in their order, for both directions.

use std::cell::RefCell;
use std::io::{self, Cursor, Write};

use crate::DeltaError;
use crate::address_map::AddressMap;
use crate::body::BodyCoder;
use crate::coder::{PatchCoder, PatchEncoder, STREAM_COUNT};
use crate::copies::{CopyOp, code_copies};
use crate::decoder::PatchDecoder;
use crate::executable;
use crate::header::ImageHeader;
use crate::matching;
use crate::old::{self, OldReader, ReadSeek};
use crate::region::{ImageMap, ImageRegion, RegionKind, code_regions};
use crate::streams::{LzmaProperties, compress, dictionary_size};
use crate::translate::AddressTranslator;

/// The regions of the old and the new image, and the copies between them. Computed when a patch is created, and decoded
/// when it is applied.
#[derive(Default)]
pub(crate) struct ImageLayout {
    pub(crate) old_regions: Vec<ImageRegion>,
    pub(crate) new_regions: Vec<ImageRegion>,
    pub(crate) copies: Vec<CopyOp>,
}

/// Encodes or decodes a whole image. `layout` is the computed layout when encoding, and empty when decoding.
fn code(
    coder: &mut impl PatchCoder,
    old: &mut OldReader,
    header: &ImageHeader,
    mut layout: ImageLayout,
) -> Result<(), DeltaError> {
    let old_length = header.old_length as u32;
    let new_length = header.new_length as u32;
    code_regions(coder, &mut layout.old_regions, &[])?;
    code_regions(coder, &mut layout.new_regions, &layout.old_regions)?;
    code_copies(coder, &mut layout.copies, old_length, new_length)?;
    let old_image = ImageMap::new(layout.old_regions, old_length);
    let new_image = ImageMap::new(layout.new_regions, new_length);
    let map = AddressMap::new(&layout.copies, &old_image, &new_image);
    BodyCoder::new(coder, old, (&old_image, &new_image), AddressTranslator::new(&map)).code(&layout.copies)
}

/// The content of an image (a group of files that are patched together): all its bytes, and a list of its files with
/// their positions.
#[derive(Clone, Copy)]
pub(crate) struct ImageContent<'a> {
    pub(crate) bytes: &'a [u8],
    pub(crate) files: &'a [(u32, &'a [u8])],
}

/// Encodes the image `new` as a difference from `old`, and appends the result to `patch`. `shift` is the
/// position in `old` at which `new` probably begins. A right guess saves time.
pub(crate) fn create(
    old: ImageContent<'_>,
    new: ImageContent<'_>,
    shift: isize,
    threads: usize,
    patch: &mut Vec<u8>,
) -> Result<(), DeltaError> {
    let old_regions = executable::regions(old.files);
    let new_regions = executable::regions(new.files);
    let layout = ImageLayout { old_regions, new_regions, copies: vec![] };
    create_with_regions(layout, old.bytes, new.bytes, shift, threads, patch)
}

/// Like [`create`], for a layout that has regions but no copies yet.
pub(crate) fn create_with_regions(
    mut layout: ImageLayout,
    old: &[u8],
    new: &[u8],
    shift: isize,
    threads: usize,
    patch: &mut Vec<u8>,
) -> Result<(), DeltaError> {
    let old_length = old.len() as u64;
    let new_length = new.len() as u64;
    let old_image = ImageMap::new(layout.old_regions.clone(), old_length as u32);
    let new_image = ImageMap::new(layout.new_regions.clone(), new_length as u32);
    layout.copies = matching::find_copies((old, &old_image), (new, &new_image), shift, threads);

    let mut header =
        ImageHeader { old_length, new_length, new_hash: blake3::hash(new).into(), ..ImageHeader::default() };
    let mut encoder = PatchEncoder::new(new);
    let mut source = Cursor::new(old);
    code(&mut encoder, &mut OldReader::new(&mut source, old_length as u32, old::MEMORY_BYTES), &header, layout)?;
    let (bits, [data, code, addresses]) = encoder.finish();
    header.bits_length = bits.len() as u64;
    let mut parts = bits;
    let has_words = new_image.regions().iter().any(|region| region.kind == RegionKind::Aarch64);
    let code_settings = if has_words { LzmaProperties::WORDS } else { LzmaProperties::X86 };
    let streams = [(data, LzmaProperties::TEXT), (code, code_settings), (addresses, LzmaProperties::WORDS)];
    for ((length, compressed), lengths) in compress_all(streams, threads)?.into_iter().zip(&mut header.streams) {
        *lengths = (length as u64, compressed.len() as u64);
        parts.extend(compressed);
    }
    header.write(patch);
    patch.extend(parts);
    Ok(())
}

/// Compresses each side stream. Returns the uncompressed length and the compressed bytes of each.
fn compress_all(streams: [(Vec<u8>, LzmaProperties); STREAM_COUNT], jobs: usize) -> io::Result<Vec<(usize, Vec<u8>)>> {
    let compress = |(bytes, settings): (Vec<u8>, LzmaProperties)| -> io::Result<_> {
        Ok((bytes.len(), compress(&bytes, settings)?))
    };
    if jobs < 2 {
        return streams.into_iter().map(compress).collect();
    }
    std::thread::scope(|scope| {
        let running = streams.map(|stream| scope.spawn(move || compress(stream)));
        running.into_iter().map(|stream| stream.join().expect("it does not panic")).collect()
    })
}

/// Decodes one image and writes its new content to `new`. `patch` must be positioned after the image's header, and is
/// left at the end of the image's data.
pub(crate) fn apply(
    old: &mut dyn ReadSeek,
    header: &ImageHeader,
    patch: &mut dyn ReadSeek,
    new: &mut dyn Write,
) -> Result<(), DeltaError> {
    let position = patch.stream_position()?;
    let end = position + header.data_length();
    {
        let patch = RefCell::new(&mut *patch);
        let mut decoder = PatchDecoder::new(&patch, position, header, new)?;
        let memory =
            old::MEMORY_BYTES - header.streams.iter().map(|(length, _)| dictionary_size(*length)).sum::<usize>();
        let mut old = OldReader::new(old, header.old_length as u32, memory);
        code(&mut decoder, &mut old, header, ImageLayout::default())?;
        decoder.finish(&header.new_hash)?;
    }
    patch.seek(io::SeekFrom::Start(end))?;
    Ok(())
}
