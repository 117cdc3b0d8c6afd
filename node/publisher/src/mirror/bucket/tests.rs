use futures::{StreamExt as _, stream};
use updraft_test_support::object_store::{FakeObjectStore, give_credentials};

use super::*;

async fn opened() -> (tempfile::TempDir, FakeObjectStore, Bucket) {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let store = FakeObjectStore::start().await;
    give_credentials(scratch.path());
    let address = store.bucket().parse().expect("an address");
    let bucket = Bucket::open(&address, scratch.path()).expect("nothing is asked for yet");
    (scratch, store, bucket)
}

/// Content in parts of odd lengths.
fn content(bytes: &[u8]) -> ByteStream {
    let parts: Vec<_> = bytes.chunks(1_000_003).map(|part| Ok(Bytes::copy_from_slice(part))).collect();
    stream::iter(parts).boxed()
}

#[tokio::test]
async fn files_of_any_length_come_back_as_they_were_written() {
    let (_scratch, _store, bucket) = opened().await;
    for length in [0, 7, 12_000_000] {
        let bytes: Vec<u8> = (0..length).map(|at| u8::try_from(at % 251).expect("below 256")).collect();
        let path = format!("sealed/app/{length}/a+b.zip");
        bucket.put(&path, bytes.len() as u64, content(&bytes)).await.expect("written");
        assert_eq!(bucket.get(&path, 12_000_000).await.expect("read"), Some(bytes.clone()), "{length}");
    }
    let listed = bucket.list("sealed").await.expect("listed");
    assert_eq!(listed.len(), 3);
    assert!(listed.contains(&("sealed/app/7/a+b.zip".to_owned(), 7)), "{listed:?}");
    assert_eq!(bucket.read_range("sealed/app/7/a+b.zip", 2..4).await, Ok(Some(vec![2, 3])));
    bucket.get("sealed/app/7/a+b.zip", 6).await.expect_err("it is longer than that");
    bucket.put("short", 8, content(&[1; 7])).await.expect_err("a byte is missing");
    bucket.put("long", 6, content(&[1; 7])).await.expect_err("there is one byte too many");
    for _ in 0..2 {
        bucket.remove("sealed/app/7/a+b.zip").await.expect("removed");
    }
    assert_eq!(bucket.get("sealed/app/7/a+b.zip", 9).await.expect("read"), None);
}

#[tokio::test]
async fn of_two_that_replace_a_file_one_wins_whatever_happens_to_the_responses() {
    let (_scratch, store, bucket) = opened().await;
    let bytes = |text: &'static str| Bytes::from_static(text.as_bytes());
    store.lose_responses("file", 1);
    let first = bucket.replace("file", &bytes("one"), None).await.expect("known in the end").expect("it is ours");
    assert_eq!(bucket.replace("file", &bytes("two"), None).await, Ok(None), "there is one");
    store.lose_responses("file", 1);
    let second = bucket.replace("file", &bytes("two"), Some(&first)).await.expect("known").expect("it is ours");
    assert_eq!(bucket.replace("file", &bytes("three"), Some(&first)).await, Ok(None), "somebody was faster");
    assert_eq!(bucket.etag("file").await, Ok(Some(second)));
    assert_eq!(store.replay_all(), 0, "what comes late changes nothing");
    assert_eq!(store.file("file").as_deref(), Some(&b"two"[..]));
}

#[tokio::test]
async fn a_store_that_ignores_conditions_is_refused() {
    let (_scratch, store, bucket) = opened().await;
    bucket.check_conditional_writes("test").await.expect("it respects them");
    store.ignore_conditions();
    let error = bucket.check_conditional_writes("test").await.expect_err("it does not").to_string();
    assert!(error.contains("ignores the condition") && error.contains("s3://updates"), "{error}");
}

#[test]
fn a_wrong_clock_or_region_is_not_taken_for_wrong_credentials() {
    for (code, message, expected) in [
        ("AccessDenied", "Request has expired", "clock"),
        ("AccessDenied", "Request is not yet valid", "clock"),
        ("AccessDenied", "Request is not valid yet.", "clock"),
        ("AccessDenied", "Access Denied", "credentials"),
        ("AuthorizationQueryParametersError", "the region 'us-east-1' is wrong; expecting 'us-east-2'", "region"),
    ] {
        let body = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
        let advice = advice(StatusCode::FORBIDDEN, &error_code(body.as_bytes()), body.as_bytes());
        assert!(advice.contains(expected), "{message}: {advice}");
    }
}

#[test]
fn lists_of_google_are_read() {
    let list = b"<?xml version='1.0' encoding='UTF-8'?><ListBucketResult xmlns='http://doc.s3.amazonaws.com/2006-03-01'><Name>updates</Name><Prefix>metadata/</Prefix><IsTruncated>true</IsTruncated><NextContinuationToken>abc</NextContinuationToken><Contents><Key>metadata/1.root.json</Key><Generation>1</Generation><MetaGeneration>1</MetaGeneration><LastModified>2026-01-01T00:00:00.000Z</LastModified><ETag>\"a\"</ETag><Size>7</Size></Contents></ListBucketResult>";
    let page = ListObjectsV2::parse_response(&normalise_xml(list)).expect("a list");
    assert_eq!((page.contents[0].key.as_str(), page.contents[0].size), ("metadata/1.root.json", Some(7)));
    assert_eq!(page.next_continuation_token.as_deref(), Some("abc"));
}

#[tokio::test]
async fn an_error_names_the_bucket_and_what_to_do_and_no_secret() {
    let (scratch, store, _) = opened().await;
    let other = store.bucket().replace("updates", "another").parse().expect("an address");
    let bucket = Bucket::open(&other, scratch.path()).expect("opened");
    let error = bucket.read("file", 9).await.expect_err("there is no such bucket").to_string();
    assert!(error.contains("s3://another") && error.contains("create the bucket"), "{error}");
    assert!(!error.contains("Signature") && !error.contains("test-"), "{error}");
    assert_eq!(bucket.last_error().borrow().as_ref(), Some(&error));
}
