//! Makes a patch that sees through compressed files. No choice in this file is part of the format.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Cursor, Read, Write};
use std::ops::Range;

use super::find::{FoundStreams, UNREPEATABLE_XZ};
use super::{
    CORRECTION_FILES, DecompressedTree, MAGIC, MAX_FILE_STREAMS, MAX_PARAMETER_BYTES, MAX_PASSES, StreamSpan, TreePart,
    copy_range, read_range, with_length, write_spans,
};
use crate::DeltaError;
use crate::codec::{Lzma2Settings, StreamCodec};
use crate::deflate::{self, MatcherPreset, require};
use crate::header::write_varint;
use crate::spool::{Spool, TemporarySpace};
use crate::tree::listing::FileSource;
use crate::tree::{CreateLimits, FileChanges, ReadSeek, RecompressingPatch, SourceTree, write_images, write_table};

/// Number of uncompressed bytes at the start of a stream by which its preset is chosen.
const SAMPLE_BYTES: usize = 512 << 10;
/// Number of searches in a row without a better preset, after which small streams get no more.
const MAX_FUTILE_SEARCHES: usize = 8;

/// For each file, the ranges in which the next pass searches for streams.
type SearchRanges = BTreeMap<usize, Vec<Range<u64>>>;
/// For each file, its streams with the hash of their compressed bytes.
type HashedStreams = BTreeMap<usize, Vec<(StreamSpan, [u8; 32])>>;

pub(in crate::tree) fn create(
    old: SourceTree<'_>,
    new: SourceTree<'_>,
    changes: &FileChanges,
    limits: CreateLimits,
    space: &TemporarySpace<'_>,
    min_saved_bytes: u64,
) -> Result<RecompressingPatch, DeltaError> {
    let mut creator = PassPlanner {
        old_ranges: whole_files(old, changes.gone.iter().chain(changes.bases.values())),
        new_ranges: whole_files(new, changes.changed.iter()),
        old: DecompressedTree::new(old, space),
        new: DecompressedTree::new(new, space),
        bases: &changes.bases,
        min_saved_bytes,
        opaque_files: BTreeMap::new(),
        parameters: Vec::new(),
    };
    for pass in 0..MAX_PASSES {
        if !creator.add_pass(pass == 0)? {
            break;
        }
    }
    let PassPlanner { old, new, opaque_files, parameters, .. } = creator;
    if parameters.is_empty() {
        return Ok(RecompressingPatch { bytes: None, temporary_bytes: 0, opaque_files });
    }
    if parameters.len() as u64 > MAX_PARAMETER_BYTES {
        return Err(DeltaError::Unsupported("a tree has too many compressed streams that changed"));
    }

    let mut hash = blake3::Hasher::new();
    for &file in new.files.keys() {
        copy_range(&mut *(new.tree.open)(file)?, 0..new.tree.entries[file].length(), &mut hash)?;
    }
    let mut patch = [&MAGIC[..], hash.finalize().as_bytes()].concat();
    write_table(&[], &parameters, limits, &mut patch)?;

    // The corrections come first, so that the applier has them when a file is complete.
    let mut parts: Vec<TreePart> = (0..CORRECTION_FILES).map(TreePart::Corrections).collect();
    let mut entries: Vec<_> = parts.iter().map(|&part| new.entry(part)).collect();
    for (index, entry) in new.tree.entries.iter().enumerate() {
        parts.push(TreePart::Decompressed(index));
        entries.push(if new.files.contains_key(&index) {
            with_length(entry, new.length(index))
        } else {
            entry.clone()
        });
    }
    let changes = decompressed_changes(changes, &old);
    old.with_old_tree(|old| {
        new.with_tree(&parts, &entries, |new| write_images(old, new, &changes, limits, &mut patch))
    })?;
    Ok(RecompressingPatch { bytes: Some(patch), temporary_bytes: space.used_bytes(), opaque_files })
}

fn whole_files<'a>(tree: SourceTree<'_>, files: impl Iterator<Item = &'a usize>) -> SearchRanges {
    files.map(|&file| (file, std::iter::once(0..tree.entries[file].length()).collect())).collect()
}

/// Translates `changes` to the indices of the decompressed trees, and adds the files of corrections.
fn decompressed_changes(changes: &FileChanges, old: &DecompressedTree<'_, '_>) -> FileChanges {
    let first_added = old.tree.entries.len();
    let moved: BTreeMap<usize, usize> = old.files.keys().copied().zip(first_added + CORRECTION_FILES..).collect();
    let old_index = |file: &usize| *moved.get(file).unwrap_or(file);
    let new_index = |file: &usize| file + CORRECTION_FILES;
    let bases = changes.bases.iter().map(|(file, base)| (new_index(file), old_index(base)));
    FileChanges {
        sources: [&[FileSource::Changed; CORRECTION_FILES][..], &changes.sources].concat(),
        changed: (0..CORRECTION_FILES).chain(changes.changed.iter().map(new_index)).collect(),
        gone: changes.gone.iter().map(old_index).collect(),
        bases: (0..CORRECTION_FILES).zip(first_added..).chain(bases).collect(),
    }
}

/// Decompresses both trees pass by pass, and records the parameters with which the applier follows.
struct PassPlanner<'a, 'o, 'n> {
    old: DecompressedTree<'a, 'o>,
    new: DecompressedTree<'a, 'n>,
    old_ranges: SearchRanges,
    new_ranges: SearchRanges,
    bases: &'a BTreeMap<usize, usize>,
    min_saved_bytes: u64,
    opaque_files: BTreeMap<usize, &'static str>,
    parameters: Vec<u8>,
}

impl PassPlanner<'_, '_, '_> {
    /// Decompresses the streams that only one of the trees has. Returns `false` if the new tree has too few.
    fn add_pass(&mut self, is_first: bool) -> io::Result<bool> {
        let new_streams = find_streams(&self.new, std::mem::take(&mut self.new_ranges), &mut self.opaque_files)?;
        if new_streams.is_empty() {
            return Ok(false);
        }
        let old_streams = find_streams(&self.old, std::mem::take(&mut self.old_ranges), &mut BTreeMap::new())?;
        let (old_streams, new_streams) = (without(&old_streams, &new_streams), without(&new_streams, &old_streams));
        let changed_bytes: u64 = new_streams.values().flatten().map(|span| span.range.end - span.range.start).sum();
        if is_first && changed_bytes < self.min_saved_bytes {
            return Ok(false);
        }

        let correction_starts = self.new.spools.corrections.each_ref().map(Spool::length);
        let mut chooser = PresetChooser::default();
        let mut base_presets = BTreeMap::new();
        let mut new_parameters = Vec::new();
        let mut first = 0;
        for (file, streams) in new_streams {
            let corrections_before = self.new.spools.corrections[0].length();
            let streams = self.with_parameters(file, streams, &mut chooser)?;
            if streams.is_empty() {
                continue;
            }
            write_varint(&mut new_parameters, (file + 1 - first) as u64);
            if is_first {
                write_varint(&mut new_parameters, self.new.length(file));
            }
            let data = self.new.decompress(file, &streams)?;
            write_spans(&data, &mut new_parameters);
            self.new_ranges.insert(file, nested_ranges(data));
            first = file + 1;

            let corrections = self.new.spools.corrections[0].length() - corrections_before;
            if corrections > streams.iter().map(|stream| negligible_corrections(&stream.range)).sum() {
                base_presets.insert(self.bases.get(&file).copied(), chooser.preset);
            }
        }
        if new_parameters.is_empty() {
            return Ok(false);
        }
        new_parameters.push(0);

        self.decompress_old(old_streams, &base_presets)?;
        for number in correction_starts.into_iter().chain([new_parameters.len() as u64]) {
            write_varint(&mut self.parameters, number);
        }
        self.parameters.extend(new_parameters);
        Ok(true)
    }

    /// Chooses how each of the `streams` of a new file is recompressed. Leaves out those that cannot be.
    fn with_parameters(
        &mut self,
        file: usize,
        streams: Vec<StreamSpan>,
        chooser: &mut PresetChooser,
    ) -> io::Result<Vec<StreamSpan>> {
        let mut input = self.new.open(file)?;
        let mut chosen = Vec::new();
        for StreamSpan { codec, range } in streams {
            self.new.space.check_cancelled()?;
            let codec = match codec {
                StreamCodec::Deflate(_) => Some(StreamCodec::Deflate(Some(chooser.choose(&mut *input, &range)?))),
                StreamCodec::Lzma2(settings) => xz_settings(&self.new, file, settings, &range)?.map(StreamCodec::Lzma2),
                StreamCodec::ZipDirectory => Some(codec),
            };
            match codec {
                Some(codec) => chosen.push(StreamSpan { codec, range }),
                None => drop(self.opaque_files.insert(file, UNREPEATABLE_XZ)),
            }
        }
        Ok(chosen)
    }

    /// `base_presets` has the base and the preset of each new file with many corrections. Only then are the old
    /// corrections worth making, which takes a machine as long as compressing.
    fn decompress_old(
        &mut self,
        streams: BTreeMap<usize, Vec<StreamSpan>>,
        base_presets: &BTreeMap<Option<usize>, MatcherPreset>,
    ) -> io::Result<()> {
        let bases = self.bases.values().collect::<BTreeSet<_>>();
        let mut first = 0;
        for (file, mut streams) in streams {
            // An old file that is not a base may have been renamed to any of the new files.
            let any_preset = if bases.contains(&file) { None } else { base_presets.values().next() };
            let preset = base_presets.get(&Some(file)).or(any_preset);
            if let Some(&preset) = preset {
                let mut input = self.old.open(file)?;
                let mut chooser = PresetChooser { preset, futile_searches: 0 };
                for stream in streams.iter_mut().filter(|stream| stream.codec == StreamCodec::Deflate(None)) {
                    stream.codec = StreamCodec::Deflate(Some(chooser.choose(&mut *input, &stream.range)?));
                }
            }
            write_varint(&mut self.parameters, (file + 1 - first) as u64);
            write_spans(&streams, &mut self.parameters);
            self.old_ranges.insert(file, nested_ranges(self.old.decompress(file, &streams)?));
            first = file + 1;
        }
        self.parameters.push(0);
        Ok(())
    }
}

fn nested_ranges(data: Vec<StreamSpan>) -> Vec<Range<u64>> {
    data.into_iter().filter(|span| span.codec != StreamCodec::ZipDirectory).map(|span| span.range).collect()
}

/// Finds the streams in `ranges`, and adds the files with other compressed data to `opaque_files`.
fn find_streams(
    tree: &DecompressedTree<'_, '_>,
    ranges: SearchRanges,
    opaque_files: &mut BTreeMap<usize, &'static str>,
) -> io::Result<HashedStreams> {
    let mut all = HashedStreams::new();
    for (file, ranges) in ranges {
        let mut input = tree.open(file)?;
        let mut found = FoundStreams::default();
        for range in ranges {
            found.search(&mut *input, range)?;
        }
        opaque_files.extend(found.opaque_format.map(|format| (file, format)));
        for stream in found.streams {
            let mut hash = blake3::Hasher::new();
            copy_range(&mut *input, stream.range.clone(), &mut hash)?;
            all.entry(file).or_default().push((stream, hash.finalize().into()));
        }
    }
    Ok(all)
}

/// The `streams` that are not among `others`. A stream that both trees have is copied as it is.
fn without(streams: &HashedStreams, others: &HashedStreams) -> BTreeMap<usize, Vec<StreamSpan>> {
    let others: BTreeSet<_> = others.values().flatten().map(|(_, hash)| hash).collect();
    let files = streams.iter().map(|(&file, streams)| {
        let lacking = streams.iter().filter(|(_, hash)| !others.contains(hash));
        (file, lacking.map(|(stream, _)| stream.clone()).take(MAX_FILE_STREAMS).collect::<Vec<_>>())
    });
    files.filter(|(_, streams)| !streams.is_empty()).collect()
}

/// The size, in bytes, up to which the corrections for the compressed bytes in `range` are not worth any effort.
fn negligible_corrections(range: &Range<u64>) -> u64 {
    8 + (range.end - range.start) / 2000
}

/// Chooses the preset of each deflate stream. Neighbouring streams are mostly of one compressor, and two versions of a
/// stream need the same preset to have the same corrections. So the last choice stays unless another is much better.
#[derive(Default)]
struct PresetChooser {
    preset: MatcherPreset,
    futile_searches: usize,
}

impl PresetChooser {
    fn choose(&mut self, file: &mut dyn ReadSeek, range: &Range<u64>) -> io::Result<MatcherPreset> {
        // The sample may end before the stream does. Both steps then fail, after they have written what is needed.
        let mut sample = Cursor::new(vec![0; SAMPLE_BYTES].into_boxed_slice());
        let is_cut = deflate::inflate(&mut read_range(file, range.clone())?, &mut sample).is_err();
        let sample = &sample.get_ref()[..sample.position() as usize];
        if !is_cut && self.futile_searches >= MAX_FUTILE_SEARCHES {
            return Ok(self.preset);
        }
        let mut cost = |preset| -> io::Result<u64> {
            let mut stream = read_range(file, range.clone())?;
            let mut corrections = Vec::new();
            let _ = deflate::write_token_corrections(&mut stream, &mut &*sample, preset, &mut corrections);
            Ok(corrections.len() as u64)
        };
        let current = cost(self.preset)?;
        if current > negligible_corrections(&(0..sample.len() as u64 / 2)) {
            self.futile_searches += 1;
            let mut to_beat = current * 4 / 5;
            for preset in MatcherPreset::all() {
                let cost = cost(preset)?;
                if cost < to_beat {
                    self.preset = preset;
                    self.futile_searches = 0;
                    to_beat = cost;
                }
            }
        }
        Ok(self.preset)
    }
}

/// Finds the settings with which liblzma writes the stream in `range` of `file` again.
fn xz_settings(
    tree: &DecompressedTree<'_, '_>,
    file: usize,
    default: Lzma2Settings,
    range: &Range<u64>,
) -> io::Result<Option<Lzma2Settings>> {
    let mut input = tree.open(file)?;
    tree.space.with_scratch(|mut data| {
        default.decompress(&mut read_range(&mut *input, range.clone())?, &mut data)?;
        for settings in default.variants() {
            let mut expected = ComparingWriter(read_range(&mut *input, range.clone())?);
            // A stream has an end marker, so a shorter one differs before it ends.
            if settings.recompress(&mut data.reader(0..u64::MAX), data.length(), &mut expected).is_ok() {
                return Ok(Some(settings));
            }
        }
        Ok(None)
    })
}

/// Fails at the first bytes that differ from those of its reader.
struct ComparingWriter<R>(R);

impl<R: Read> Write for ComparingWriter<R> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut expected = vec![0; bytes.len()];
        self.0.read_exact(&mut expected)?;
        require(expected == bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
