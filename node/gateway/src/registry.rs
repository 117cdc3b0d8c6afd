//! `/v2/*`: the read-only part of the OCI distribution specification, over a release that is an OCI image layout.
//!
//! The layout holds exactly the bytes that a registry serves. A release has the names `PRODUCT` and
//! `PRODUCT/REPOSITORY`; containerd requests the second from a mirror. Everything else is 404, and clients fall back to
//! their upstream registry.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Mutex;

use axum::Extension;
use axum::extract::State;
use axum::http::header::{CONTENT_TYPE, LINK};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::Response;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::{Value, json};
use updraft_platform::file::FileExt as _;
use updraft_platform::lock::lock;
use updraft_protocol::digest::Digest;

use super::files::{self, decode_path, send};
use super::update::query_pairs;
use super::{ClientAddr, ServedRepository, SharedRepository, TargetFile, json, run_blocking};

/// Maximum size of `index.json` and of an OCI manifest, in bytes. Other registries have the same limit.
const MAX_MANIFEST_BYTES: u64 = 4 * 1024 * 1024;

/// Maximum number of entries in the cache [`SUBJECTS`]. Bounds memory: the cache is cleared when it is full.
const MAX_SUBJECTS: usize = 65_536;

/// Cache from the digest of an OCI manifest to its subject: the image that the manifest is attached to, if any. A
/// digest always names the same bytes, so entries stay valid. With the cache, a request for one image's signatures need
/// not read every manifest.
static SUBJECTS: Mutex<BTreeMap<Digest, Option<Digest>>> = Mutex::new(BTreeMap::new());

/// Annotations that name an image: the tag or `REPOSITORY:TAG`, and the full name that containerd and Docker add.
const NAME_ANNOTATIONS: [&str; 2] = ["org.opencontainers.image.ref.name", "io.containerd.image.name"];

const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const DOCKER_LIST: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
const DOCKER_MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
const BLOB: &str = "application/octet-stream";

const CONTENT_DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");
const API_VERSION: HeaderName = HeaderName::from_static("docker-distribution-api-version");

#[derive(Deserialize)]
struct OciIndex {
    manifests: Vec<OciDescriptor>,
}

#[derive(Deserialize)]
struct OciDescriptor {
    digest: String,
    #[serde(default)]
    annotations: BTreeMap<String, String>,
}

impl OciDescriptor {
    /// Returns the `(repository, tag)` pairs from the image's name annotations. `registry.example.org/shop:2.0.0` has
    /// the tag `2.0.0`. A name without a repository is taken as a tag.
    fn names(&self) -> impl Iterator<Item = (&str, &str)> {
        let names = NAME_ANNOTATIONS.iter().filter_map(|key| self.annotations.get(*key));
        names.map(|name| name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).unwrap_or(("", name)))
    }
}

/// Splits a repository into its registry and its path. `None` if it names no registry, as `acme/web` does not.
fn split_registry(repository: &str) -> Option<(&str, &str)> {
    repository.split_once('/').filter(|(host, _)| host.contains(['.', ':']) || *host == "localhost")
}

/// An image name in a registry request: `PRODUCT[/REPOSITORY]`.
#[derive(Debug, PartialEq, Eq)]
struct ImageName {
    product: String,
    /// The part after the product; may be empty.
    repository: String,
    /// The registry that the client takes this node as a mirror of: containerd's query parameter `ns`.
    upstream: Option<String>,
}

impl ImageName {
    fn parse(name: &str, query: &str) -> Self {
        let upstream = query_pairs(query).unwrap_or_default().into_iter().find(|(key, _)| key == "ns");
        let (product, repository) = name.split_once('/').unwrap_or((name, ""));
        Self {
            product: product.to_owned(),
            repository: repository.to_owned(),
            upstream: upstream.map(|(_, host)| host),
        }
    }

    fn index(&self, source: &dyn ServedRepository) -> Option<OciIndex> {
        let mut index: OciIndex = read_json(&source.site_file(&self.product, "index.json")?)?;
        // skopeo and crane write such a layout if they are given no tag. By convention that means `latest`.
        if let [image] = index.manifests.as_mut_slice()
            && image.names().next().is_none()
        {
            image.annotations.insert(NAME_ANNOTATIONS[0].to_owned(), "latest".to_owned());
        }
        Some(index)
    }

    /// Whether this name matches `repository`, which may be prefixed by its registry's host.
    fn matches(&self, repository: &str) -> bool {
        let host = repository.strip_suffix(self.repository.as_str());
        self.repository.is_empty() || host.is_some_and(|host| host.is_empty() || host.ends_with('/'))
    }

    /// Whether `image` may stand in for the upstream's. An image that names a registry belongs to that one alone.
    fn is_of_upstream(&self, image: &OciDescriptor) -> bool {
        let Some(upstream) = &self.upstream else { return true };
        let mut origins = image.names().filter_map(|(repository, _)| split_registry(repository)).peekable();
        let is_requested = |path: &str| self.repository.is_empty() || path == self.repository;
        origins.peek().is_none()
            || origins.any(|(host, path)| host.eq_ignore_ascii_case(upstream) && is_requested(path))
    }

    /// Lists the tag and digest of each image in `index` that has this name. A tag is left out if it is ambiguous:
    /// several repositories use it for different images.
    fn images<'a>(&self, index: &'a OciIndex) -> Vec<(&'a str, Digest)> {
        let mut found: BTreeMap<&str, Vec<(&str, &str)>> = BTreeMap::new();
        for image in index.manifests.iter().filter(|image| self.is_of_upstream(image)) {
            for (repository, tag) in image.names().filter(|(repository, _)| self.matches(repository)) {
                found.entry(tag).or_default().push((repository, image.digest.as_str()));
            }
        }
        let only = |images: Vec<(&str, &str)>| {
            let exact = images.iter().find(|(repository, _)| *repository == self.repository);
            let only = images.first().filter(|(_, first)| images.iter().all(|(_, other)| other == first));
            digest(exact.or(only)?.1)
        };
        found.into_iter().filter_map(|(tag, images)| Some((tag, only(images)?))).collect()
    }

    /// Returns the digest of the image in `index` that has this name and `tag`.
    fn tagged(&self, index: &OciIndex, tag: &str) -> Option<Digest> {
        self.images(index).into_iter().find(|(known, _)| *known == tag).map(|(_, image)| image)
    }

    /// Lists the valid tags of the images with this name. `None` if there are none.
    fn tags(&self, source: &dyn ServedRepository) -> Option<Vec<String>> {
        let index = self.index(source)?;
        let tags = self.images(&index).into_iter().map(|(tag, _)| tag).filter(|tag| is_tag(tag));
        let tags: Vec<String> = tags.map(str::to_owned).collect();
        (!tags.is_empty()).then_some(tags)
    }

    fn blob(&self, source: &dyn ServedRepository, digest: &Digest) -> Option<TargetFile> {
        source.site_file(&self.product, &format!("blobs/sha256/{digest}"))
    }

    /// An index of the manifests in the layout that have `image` as their subject (OCI distribution spec, "Listing
    /// Referrers").
    fn referrers(&self, source: &dyn ServedRepository, image: &str) -> Option<Value> {
        let requested = digest(image);
        let is_attached = |subject: Option<Digest>| subject.is_some() && subject == requested;
        let entry = |manifest: Digest| {
            if lock(&SUBJECTS).get(&manifest).is_some_and(|subject| !is_attached(*subject)) {
                return None;
            }
            let file = self.blob(source, &manifest)?;
            let attached: Value = read_json(&file)?;
            let subject = attached["subject"]["digest"].as_str().and_then(digest);
            // Another product may have another file under this name.
            if file.sha256 == manifest {
                cache_subject(manifest, subject);
            }
            is_attached(subject).then_some(())?;
            Some(json!({
                "mediaType": manifest_type(&attached)?,
                "digest": format!("sha256:{manifest}"),
                "size": file.length,
                "artifactType": attached.get("artifactType").unwrap_or(&attached["config"]["mediaType"]),
                "annotations": attached.get("annotations").unwrap_or(&json!({})),
            }))
        };
        let index = self.index(source)?;
        // Registries without the referrers API keep the list as an index with this tag.
        let list = self.tagged(&index, &image.replace(':', "-"));
        let list = list.and_then(|list| read_json::<OciIndex>(&self.blob(source, &list)?));
        let images = index.manifests.iter().chain(list.iter().flat_map(|list| &list.manifests));
        let digests: BTreeSet<Digest> = images.filter_map(|image| digest(&image.digest)).collect();
        let entries: Vec<_> = digests.into_iter().filter_map(entry).collect();
        Some(json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": entries }))
    }
}

/// A request for a manifest or a blob.
#[derive(Debug, PartialEq, Eq)]
struct RegistryRequest {
    name: ImageName,
    is_manifest: bool,
    /// A digest or a tag.
    reference: String,
}

impl RegistryRequest {
    /// Reads `NAME/(manifests|blobs)/REFERENCE`.
    fn parse(path: &str, query: &str) -> Option<Self> {
        let (rest, reference) = path.rsplit_once('/')?;
        let (name, kind) = rest.rsplit_once('/')?;
        let is_manifest = kind == "manifests";
        let name = ImageName::parse(name, query);
        let reference = reference.to_owned();
        (is_manifest || kind == "blobs").then_some(Self { name, is_manifest, reference })
    }

    /// The requested file and its media type.
    fn find(&self, source: &dyn ServedRepository) -> Option<(TargetFile, &'static str)> {
        let tagged = || self.name.tagged(&self.name.index(source)?, &self.reference);
        let digest = digest(&self.reference).or_else(|| if self.is_manifest { tagged() } else { None })?;
        let file = self.name.blob(source, &digest)?;
        let kind = if self.is_manifest { manifest_type(&read_json(&file)?)? } else { BLOB };
        Some((file, kind))
    }
}

/// Whether `text` is a valid OCI tag. skopeo rejects a whole tag list if one tag is invalid.
fn is_tag(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    (1..=128).contains(&text.len()) && text.chars().all(is_allowed) && !text.starts_with(['.', '-'])
}

fn digest(text: &str) -> Option<Digest> {
    text.strip_prefix("sha256:")?.parse().ok()
}

fn cache_subject(manifest: Digest, subject: Option<Digest>) {
    let mut subjects = lock(&SUBJECTS);
    if subjects.len() >= MAX_SUBJECTS {
        subjects.clear();
    }
    subjects.insert(manifest, subject);
}

fn read_json<T: for<'de> Deserialize<'de>>(file: &TargetFile) -> Option<T> {
    if file.length > MAX_MANIFEST_BYTES {
        return None;
    }
    let length = usize::try_from(file.length).ok()?;
    let mut bytes = vec![0; length];
    let read = file.file.read_exact_at(&mut bytes, 0).and_then(|()| Ok(serde_json::from_slice(&bytes)?));
    read.inspect_err(|error: &io::Error| tracing::warn!(%error, "an image layout cannot be read")).ok()
}

fn manifest_type(manifest: &Value) -> Option<&'static str> {
    match manifest.get("mediaType") {
        Some(stated) => [INDEX, MANIFEST, DOCKER_LIST, DOCKER_MANIFEST].into_iter().find(|known| stated == known),
        None => Some(if manifest.get("manifests").is_some() { INDEX } else { MANIFEST }),
    }
}

/// `/v2/`: the API version check, by which clients detect a registry.
pub(super) async fn version() -> Response {
    with_api_version(json(StatusCode::OK, &json!({})))
}

/// Adds the API version header, which clients expect in an error response too.
fn with_api_version(mut response: Response) -> Response {
    response.headers_mut().insert(API_VERSION, HeaderValue::from_static("registry/2.0"));
    response
}

/// Builds an error response with an error code of the OCI distribution specification. Without such a code, clients
/// report a broken registry.
fn error(status: StatusCode, code: &str, message: &str) -> Response {
    let error = json!({ "code": code, "message": message });
    json(status, &json!({ "errors": [error] }))
}

fn not_found(code: &str) -> Response {
    error(StatusCode::NOT_FOUND, code, "this node does not have it")
}

/// The registry error for a caller without a suitable token.
pub(super) fn denied(status: StatusCode, reason: &str) -> Response {
    with_api_version(error(status, if status == StatusCode::UNAUTHORIZED { "UNAUTHORIZED" } else { "DENIED" }, reason))
}

pub(super) async fn handle(
    State(repository): State<SharedRepository>,
    client: Extension<ClientAddr>,
    request: Parts,
) -> Response {
    let Some(path) = decode_path(request.uri.path(), "/v2/") else { return not_found("NAME_UNKNOWN") };
    let query = request.uri.query().unwrap_or_default();
    if let Some(name) = path.strip_suffix("/tags/list") {
        return tags(repository, name.to_owned(), query).await;
    }
    if let Some((name, image)) = path.rsplit_once("/referrers/").filter(|(_, image)| !image.contains('/')) {
        return referrers(repository, name.to_owned(), image.to_owned()).await;
    }
    let Some(pull) = RegistryRequest::parse(&path, query) else { return not_found("NAME_UNKNOWN") };
    let code = if pull.is_manifest { "MANIFEST_UNKNOWN" } else { "BLOB_UNKNOWN" };
    let source = SharedRepository::clone(&repository);
    let Some((file, kind)) = run_blocking(move || pull.find(&*source)).await else { return not_found(code) };
    let digest = format!("sha256:{}", file.sha256);
    let mut response = send(repository, *client, &request, file, kind, files::REVALIDATE).await;
    if let Ok(digest) = HeaderValue::try_from(digest) {
        response.headers_mut().insert(CONTENT_DIGEST, digest);
    }
    response
}

/// Handles `/v2/NAME/tags/list?n=COUNT&last=TAG`: lists the tags of an image name.
async fn tags(repository: SharedRepository, name: String, query: &str) -> Response {
    let requested = ImageName::parse(&name, query);
    let found = run_blocking(move || requested.tags(&*repository)).await;
    let Some((tags, next)) = found.map(|tags| page(tags, query)) else { return not_found("NAME_UNKNOWN") };
    let mut response = json(StatusCode::OK, &json!({ "name": name, "tags": tags }));
    // Relative, because a proxy may have this server below a path.
    if let Some(Ok(link)) = next.map(|next| HeaderValue::try_from(format!("<list?{next}>; rel=\"next\""))) {
        response.headers_mut().insert(LINK, link);
    }
    response
}

/// Paginates `tags` by the query parameters `last` and `n`. Returns at most `n` tags after `last`, and the query for
/// the next page if there is one.
fn page(mut tags: Vec<String>, query: &str) -> (Vec<String>, Option<String>) {
    let parameters = query_pairs(query).unwrap_or_default();
    let value = |name: &str| parameters.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str());
    tags.retain(|tag| value("last").is_none_or(|last| tag.as_str() > last));
    let count = value("n").and_then(|count| count.parse::<usize>().ok());
    let Some(count) = count.filter(|count| *count < tags.len()) else { return (tags, None) };
    tags.truncate(count);
    let next = tags.last().map(|last| format!("n={count}&last={}", utf8_percent_encode(last, NON_ALPHANUMERIC)));
    (tags, next)
}

/// Handles `/v2/NAME/referrers/DIGEST`: lists the manifests that are attached to an image, such as signatures.
async fn referrers(repository: SharedRepository, name: String, image: String) -> Response {
    match run_blocking(move || ImageName::parse(&name, "").referrers(&*repository, &image)).await {
        Some(index) => {
            let mut response = json(StatusCode::OK, &index);
            response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(INDEX));
            response
        }
        None => not_found("NAME_UNKNOWN"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_the_product_and_the_mirrored_repository() {
        let pull = |path| {
            let RegistryRequest { name: ImageName { product, repository, .. }, is_manifest, reference } =
                RegistryRequest::parse(path, "")?;
            Some((product, repository, is_manifest, reference))
        };
        let expected = |product: &str, repository: &str, is_manifest, reference: &str| {
            Some((product.to_owned(), repository.to_owned(), is_manifest, reference.to_owned()))
        };
        assert_eq!(pull("shop/manifests/2.0.0"), expected("shop", "", true, "2.0.0"));
        assert_eq!(pull("shop/library/nginx/blobs/sha256:ab"), expected("shop", "library/nginx", false, "sha256:ab"));
        for path in ["shop", "manifests/2.0.0", "shop/tags/list", "shop/manifests"] {
            assert_eq!(pull(path), None, "{path}");
        }
    }

    #[test]
    fn tags_are_listed_in_pages() {
        let tags = || ["1.0.0", "2.0.0", "2.0.0-arm", "latest"].map(str::to_owned).to_vec();
        for (query, listed, next) in [
            ("", &tags()[..], None),
            ("last=2.0.0", &tags()[2..], None),
            ("n=2", &tags()[..2], Some("n=2&last=2%2E0%2E0")),
            ("n=2&last=2%2E0%2E0", &tags()[2..], None),
            ("n=1&last=1.0.0", &tags()[1..2], Some("n=1&last=2%2E0%2E0")),
            ("n=0", &[], None),
            ("n=many&last=z", &[], None),
        ] {
            assert_eq!(page(tags(), query), (listed.to_vec(), next.map(str::to_owned)), "{query}");
        }
    }

    #[test]
    fn a_mirror_gives_out_only_the_images_of_the_registry_that_it_is_asked_for() {
        let image = |name: &str| {
            let annotations = json!({ NAME_ANNOTATIONS[0]: "1", NAME_ANNOTATIONS[1]: name });
            json!({ "digest": format!("sha256:{}", Digest::of(name.as_bytes())), "annotations": annotations })
        };
        let names = ["ghcr.io/acme/web:1", "docker.io/acme/web:1", "host:5000/other/acme/web:1", "tools/db:1"];
        let index: OciIndex = serde_json::from_value(json!({ "manifests": names.map(image) })).expect("an index");
        for (name, query, expected) in [
            ("product/acme/web", "ns=ghcr.io", Some(names[0])),
            ("product/acme/web", "ns=docker.io", Some(names[1])),
            ("product/acme/web", "ns=quay.io", None),
            ("product/acme/web", "ns=host%3A5000", None),
            ("product/other/acme/web", "ns=host%3A5000", Some(names[2])),
            ("product/tools/db", "ns=quay.io", Some(names[3])),
        ] {
            let expected = expected.map(|name| Digest::of(name.as_bytes()));
            assert_eq!(ImageName::parse(name, query).tagged(&index, "1"), expected, "{name}?{query}");
        }
    }

    #[test]
    fn a_tag_is_found_with_and_without_its_repository() {
        let image = |name: &str, content: u8| {
            let annotations = json!({ "org.opencontainers.image.ref.name": name });
            json!({ "digest": format!("sha256:{}", Digest::of(&[content])), "annotations": annotations })
        };
        let images =
            [image("shop:2.0.0", 1), image("host:5000/tools/db:2.0.0", 2), image("1.0.0", 3), image("db:1.0.0", 4)];
        let index = json!({ "manifests": images });
        let index: OciIndex = serde_json::from_value(index).expect("an index");
        let tagged = |name: &str, tag| ImageName::parse(name, "").tagged(&index, tag);
        let digest = |content: u8| Some(Digest::of(&[content]));
        assert_eq!(tagged("product/shop", "2.0.0"), digest(1));
        assert_eq!(tagged("product/tools/db", "2.0.0"), digest(2));
        assert_eq!(tagged("product", "2.0.0"), None, "two images have this tag");
        assert_eq!(tagged("product", "1.0.0"), digest(3), "it is there without a repository");
        assert_eq!(tagged("product/ools/db", "2.0.0"), None);
        let index = OciIndex { manifests: index.manifests.into_iter().take(1).collect() };
        assert_eq!(ImageName::parse("product", "").tagged(&index, "2.0.0"), digest(1));
    }
}
