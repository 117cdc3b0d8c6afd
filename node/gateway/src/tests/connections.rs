//! Connection limits and timeouts, and their effect on other clients.

use updraft_platform::descriptors::raise_limit;

use super::*;

#[tokio::test]
async fn requests_follow_each_other_on_one_connection() {
    let (gateway, _shutdown) = start(FakeRepository::new(), RouteSet::Full).await;
    let mut stream = TcpStream::connect(gateway.address).await.expect("connects");
    for _ in 0..2 {
        stream.write_all(b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("sends");
        let mut answer = [0; 512];
        let count = stream.read(&mut answer).await.expect("reads");
        assert!(answer[..count].starts_with(b"HTTP/1.1 200"));
    }
}

#[tokio::test]
async fn a_download_is_streamed_and_a_leaving_client_frees_its_slot() {
    let (fake, _) = with_large_target();
    let (gateway, shutdown) = start(fake, RouteSet::Full).await;
    let mut stream = TcpStream::connect(gateway.address).await.expect("connects");
    stream.write_all(b"GET /targets/large HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("sends");
    let mut some = vec![0; 1024 * 1024];
    stream.read_exact(&mut some).await.expect("reads");
    drop(stream);
    let (status, _, body) = send_raw(gateway.address, "GET /targets/large HTTP/1.1\r\nRange: bytes=67108863-").await;
    assert_eq!((status, body.as_slice()), (206, &[0][..]));
    shutdown.cancel();
    tokio::time::timeout(DEADLINE, gateway.task).await.expect("ends in time").expect("no panic");
}

#[tokio::test]
async fn stopping_closes_idle_connections_and_the_port() {
    let (gateway, shutdown) = start(FakeRepository::new(), RouteSet::Full).await;
    let mut idle = TcpStream::connect(gateway.address).await.expect("connects");
    idle.write_all(b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("sends");
    let mut answer = [0; 512];
    assert!(idle.read(&mut answer).await.expect("reads") > 0);
    shutdown.cancel();
    tokio::time::timeout(DEADLINE, gateway.task).await.expect("ends in time").expect("no panic");
    assert_eq!(idle.read(&mut answer).await.expect("closed"), 0);
    assert!(TcpStream::connect(gateway.address).await.is_err());
}

#[tokio::test]
async fn oversized_headers_are_refused() {
    let (status, _, _) = get_once(&format!("GET /update HTTP/1.1\r\nX-Big: {}", "x".repeat(MAX_HEADER_BYTES))).await;
    assert_eq!(status, 431);
}

#[tokio::test]
async fn a_client_that_takes_every_slot_starves_no_other() {
    raise_limit().expect("up to the maximum it may be raised");
    let (gateway, shutdown) = start(FakeRepository::new(), RouteSet::Full).await;
    let mut held = Vec::new();
    for number in 0..MAX_CONNECTIONS + 40 {
        let mut stream = TcpStream::connect(gateway.address).await.expect("connects");
        if number % 2 == 0 {
            stream.write_all(b"HEAD /healthz HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("sends");
        }
        held.push(stream);
    }
    for _ in 0..10 {
        let asked = send_raw(gateway.address, "GET /healthz HTTP/1.1");
        // Later the idle connections time out, and their slots are free in any case.
        let (status, ..) = tokio::time::timeout(HEADER_TIMEOUT, asked).await.expect("in time");
        assert!(status == 200 || status == 503);
    }
    shutdown.cancel();
    gateway.task.await.expect("no panic");
}

#[tokio::test]
async fn nothing_waits_for_an_address_that_this_machine_may_get_later() {
    let shutdown = CancellationToken::new();
    // This address is reserved for documentation.
    let address = "192.0.2.1:8888".parse().expect("an address");
    let served = serve(address, Arc::new(FakeRepository::new()), RouteSet::Full, shutdown.clone()).await;
    let (_, task) = served.expect("it is tried again");
    shutdown.cancel();
    tokio::time::timeout(DEADLINE, task).await.expect("ends in time").expect("no panic");
}
