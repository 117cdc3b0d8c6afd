//! Every bound on input from outside, its unit, and the attack or failure that it bounds.
//!
//! A bound is checked before the bytes it bounds are buffered.

/// Maximum size of a `root.json`, in bytes. Bounds memory if a hostile mirror sends endless data (TUF 5.3.3).
pub const MAX_ROOT_BYTES: u64 = 512 * 1024;

/// Maximum size of a `timestamp.json`, in bytes. Bounds memory, since no signed file states this length (TUF 5.4.1).
pub const MAX_TIMESTAMP_BYTES: u64 = 16 * 1024;

/// Maximum size of a `snapshot.json`, in bytes. Bounds a download whose length the timestamp does not state (TUF
/// 5.5.1).
pub const MAX_SNAPSHOT_BYTES: u64 = 2 * 1024 * 1024;

/// Maximum size of a targets role's file (top-level or delegated), in bytes. Bounds a download whose length the
/// snapshot does not state (TUF 5.6.1).
pub const MAX_TARGETS_BYTES: u64 = 5 * 1024 * 1024;

/// Maximum number of delegated roles visited while one target path is resolved. Bounds the search in a hostile
/// delegation graph (TUF 5.6.7).
pub const MAX_DELEGATIONS_VISITED: usize = 64;

/// Maximum nesting depth of JSON values. Bounds the stack while a hostile document is parsed.
pub const MAX_JSON_DEPTH: usize = 32;

/// Maximum number of signatures on one metadata file. Bounds the signature checks that one file causes.
pub const MAX_SIGNATURES: usize = 64;

/// Maximum number of keys in one root or one set of delegations. Bounds the memory of key tables.
pub const MAX_KEYS: usize = 1024;

/// Maximum size of a public key's text, in bytes (an 8192-bit RSA key in PEM takes about 1,500). A longer key is never
/// decoded and verifies no signature, so that huge keys cannot waste processor time.
pub const MAX_PUBLIC_KEY_BYTES: usize = 4096;

/// Maximum length of a target path, in bytes. Bounds the time for matching a path and the memory for storing it.
pub const MAX_TARGET_PATH_BYTES: usize = 512;

/// Maximum length of a role name, in bytes. Bounds the file names that are made from role names.
pub const MAX_ROLE_NAME_BYTES: usize = 128;

/// Maximum length of a product, channel or platform name, in bytes.
pub const MAX_NAME_BYTES: usize = 64;

/// Maximum length of a semantic version, including build metadata, in bytes.
pub const MAX_VERSION_BYTES: usize = 128;

/// Maximum length of an artifact's file name, in bytes. Leaves space for a hash prefix within the 255 bytes that file
/// systems allow.
pub const MAX_FILE_NAME_BYTES: usize = 160;

/// Maximum size of release notes inside signed metadata, in bytes.
pub const MAX_INLINE_NOTES_BYTES: usize = 1024;

/// Maximum number of attributes of one release. Attributes are data for update clients other than Updraft.
pub const MAX_ATTRIBUTES: usize = 16;

/// Maximum total size of a release's attributes, including their keys, in bytes. Every node keeps the attributes in
/// memory.
pub const MAX_ATTRIBUTES_BYTES: usize = 4096;

/// Maximum number of channels that one release may be permitted on.
pub const MAX_CHANNELS: usize = 32;

/// Maximum size of a channel policy file, in bytes.
pub const MAX_CHANNEL_FILE_BYTES: u64 = 16 * 1024;

/// Maximum number of stages in one rollout.
pub const MAX_ROLLOUT_STAGES: usize = 32;

/// Maximum size of a head, in bytes. A head of this size fits in one control frame.
pub const MAX_HEAD_BYTES: usize = 96 * 1024;

/// Size, in bytes, at which a head counts as full: no further product or inline file is added. Kept small because every
/// node receives every head. Nodes still accept heads up to `MAX_HEAD_BYTES`, since metadata grows a little with each
/// signing, and a later version of Updraft may permit more products.
pub const FULL_HEAD_BYTES: usize = 29 * 1024;

/// Maximum number of inline files in one head.
pub const MAX_HEAD_INLINES: usize = 64;

/// Maximum number of earlier timestamps that a timestamp lists, besides its direct predecessor. With a new timestamp
/// every six hours, the list covers four days and takes about a kilobyte.
pub const MAX_ANCESTORS: usize = 15;

/// Maximum size, in bytes, of the text in which a node reports an install's outcome or a closed gate. Large enough to
/// keep the advice that ends such a text. Bounds what an untrusted node makes a seed store and show.
pub const MAX_OUTCOME_TEXT_BYTES: usize = 384;

/// Maximum size, in bytes, of the output of a failed check or service. Bounds what an untrusted node makes a seed store.
pub const MAX_OUTPUT_BYTES: usize = 4096;

/// Maximum length of a `Label` (a machine name, a label key or a label value), in bytes. Enough for any host name.
pub const MAX_LABEL_BYTES: usize = 64;

/// Maximum number of labels of one machine. Bounds what an untrusted node makes a seed store and show.
pub const MAX_LABELS: usize = 16;

/// Maximum number of closed gates that a node reports to its seed. Bounds what the seed stores and shows.
pub const MAX_CLOSED_GATES: usize = 32;

/// Maximum number of pairs of product and channel that a node reports to its seed. Bounds what the seed stores and
/// shows.
pub const MAX_REPORTED_PRODUCTS: usize = 64;

/// Maximum number of revocations in one message, which bounds the frame size. Further revocations follow in more
/// messages.
pub const MAX_REVOCATIONS: usize = 64;

/// Maximum number of channels whose brake a node keeps. Bounds memory, and the messages to a new neighbour.
pub const MAX_BRAKES: usize = 64;

/// Maximum size, in bytes, of one proof of equivocation: two signed files that contradict each other.
pub const MAX_EVIDENCE_BYTES: usize = 256 * 1024;

/// Maximum number of proofs of equivocation that a node stores or announces in one message. Small, because one proof
/// per role is enough.
pub const MAX_EVIDENCE: usize = 8;

/// Size of a leaf of an artifact's hash tree, in bytes (BEP 52).
pub const LEAF_BYTES: u32 = 16 * 1024;

/// Maximum size of a piece, in bytes.
pub const MAX_PIECE_BYTES: u32 = 4 * 1024 * 1024;

/// Maximum number of pieces in one artifact, enough for 1 TiB in pieces of 4 MiB. Bounds bitmaps and manifests.
pub const MAX_PIECES: u32 = 1 << 18;

/// Maximum size of a manifest, in bytes: 32 for each piece, and a small header.
pub const MAX_MANIFEST_BYTES: u64 = MAX_PIECES as u64 * 32 + 256;

/// Maximum size of a requested block, in bytes.
pub const MAX_BLOCK_BYTES: u32 = 1024 * 1024;

/// Maximum size of a control frame, in bytes. Enough for the largest node status, plus a margin.
pub const MAX_CONTROL_FRAME_BYTES: u32 = 128 * 1024;

/// Maximum number of pieces in one `Have` or `FetchIntent` message.
pub const MAX_HAVE_PIECES: usize = 4096;

/// Maximum number of artifacts that a neighbour may announce in one session. Bounds per-session tables.
pub const MAX_SESSION_ARTIFACTS: u32 = 4096;

/// Maximum number of outstanding block requests from one neighbour. Bounds upload queues.
pub const MAX_QUEUED_REQUESTS: usize = 512;

/// Maximum number of peers in one peer exchange message.
pub const MAX_EXCHANGED_PEERS: usize = 64;

/// Maximum number of addresses of one peer, in a ticket or a peer exchange message.
pub const MAX_PEER_ADDRESSES: usize = 16;

/// Maximum length of a multiaddress in text form, in bytes.
pub const MAX_ADDRESS_BYTES: usize = 256;

/// Maximum size of a metadata request, in bytes. Enough for a push request with the maximum number of rollout stages.
pub const MAX_META_REQUEST_BYTES: u64 = 8 * 1024;

/// Maximum size of a metadata response, in bytes. Enough for the largest file that can be requested, plus a margin.
pub const MAX_META_RESPONSE_BYTES: u64 = MAX_MANIFEST_BYTES + 1024;

/// Maximum length of the reason text in a response, in bytes. Bounds what an untrusted peer can make a node show.
pub const MAX_REASON_BYTES: usize = 512;

/// Maximum number of patches to one release, beside the one back from it. Bounds what a seed downloads for one push.
pub const MAX_PATCHES: usize = 8;

/// Maximum number of web seeds in a ticket.
pub const MAX_TICKET_WEB_SEEDS: usize = 4;

/// Maximum length of a ticket, in characters.
pub const MAX_TICKET_CHARS: usize = 8 * 1024;

/// Maximum length of a key id, in bytes. TUF leaves key ids opaque, so this limit bounds key tables and messages.
pub const MAX_KEY_ID_BYTES: usize = 256;

/// Maximum size of an artifact, in bytes: the maximum number of pieces, each of maximum size.
pub const MAX_ARTIFACT_BYTES: u64 = MAX_PIECES as u64 * MAX_PIECE_BYTES as u64;

/// Maximum size of a release's unpacked content, in bytes. Bounds what a decompression bomb may claim.
pub const MAX_CONTENT_BYTES: u64 = 1 << 44;

/// Maximum number of files, directories and links in one release. Bounds the inodes that an unpacked release takes.
pub const MAX_CONTENT_ENTRIES: u64 = 2_000_000;

/// Maximum number of field names in a release's `critical_fields`. Bounds comparisons and error messages.
pub const MAX_CRITICAL_FIELDS: usize = 32;

/// Maximum size of a ceremony file, in bytes. Enough for two JSON-escaped copies of the largest targets role, plus a
/// chain of roots. Bounds how much of an untrusted file a key holder's machine reads.
pub const MAX_CEREMONY_BYTES: u64 = 24 * 1024 * 1024;

/// Maximum size, in bytes, of a root chain that a ceremony file carries in full. If the chain is longer, the file
/// carries only the last root.
pub const MAX_CEREMONY_CHAIN_BYTES: usize = 1024 * 1024;
