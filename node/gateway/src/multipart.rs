//! Several ranges in one body (RFC 9110, section 14.6).

use std::iter::once;
use std::ops::Range;

use updraft_protocol::digest::Digest;

/// A segment of a response body: literal text, or a byte range of the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BodySegment {
    /// Literal text between the byte ranges: multipart boundaries and part headers.
    Text(String),
    Bytes(Range<u64>),
}

/// The parts of a body, in order; each is produced only when it is needed.
pub(crate) type BodySegments = Box<dyn Iterator<Item = BodySegment> + Send>;

/// A `multipart/byteranges` body for ranges of one file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MultipartBody {
    /// The content type of the file.
    pub mime_type: &'static str,
    pub length: u64,
    /// The file's hash. Used as the multipart boundary, because a file cannot contain its own hash.
    pub sha256: Digest,
}

impl MultipartBody {
    /// The content type of the body.
    pub(crate) fn content_type(&self) -> String {
        format!("multipart/byteranges; boundary={}", self.sha256)
    }

    /// Returns the segments of the multipart body that holds `ranges`.
    pub(crate) fn segments(self, ranges: Vec<Range<u64>>) -> BodySegments {
        let parts = ranges
            .into_iter()
            .flat_map(move |range| [BodySegment::Text(self.part_header(&range)), BodySegment::Bytes(range)]);
        Box::new(parts.chain(once(BodySegment::Text(format!("\r\n--{}--\r\n", self.sha256)))))
    }

    /// The length of the body in bytes.
    pub(crate) fn content_length(self, ranges: &[Range<u64>]) -> u64 {
        let bytes = |segment| match segment {
            BodySegment::Text(text) => text.len() as u64,
            BodySegment::Bytes(range) => range.end - range.start,
        };
        self.segments(ranges.to_vec()).map(bytes).sum()
    }

    fn part_header(&self, range: &Range<u64>) -> String {
        let Self { mime_type, length, sha256 } = self;
        let last = range.end.saturating_sub(1);
        format!(
            "\r\n--{sha256}\r\nContent-Type: {mime_type}\r\nContent-Range: bytes {}-{last}/{length}\r\n\r\n",
            range.start
        )
    }
}
