//! `SeaweedFS`, a real store in a process of its own, and an unreliable proxy in front of it.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use crate::{start, until, write};

/// Everybody may read its files, as on a web server.
const IDENTITIES: &str = r#"{"identities": [
    {"name": "test", "credentials": [{"accessKey": "test-key", "secretKey": "test-secret"}], "actions": ["Admin"]},
    {"name": "anonymous", "actions": ["Read"]}
]}"#;

/// Delay until a request is replayed.
const REPLAY_DELAY: Duration = Duration::from_secs(2);

/// The store. Ends with this value.
#[derive(Debug)]
pub struct SeaweedFs {
    process: Child,
    ports: Vec<u16>,
    address: SocketAddr,
    /// The address of the unreliable proxy.
    way: SocketAddr,
}

/// Nothing else listens at this address of the loopback interface, so that its ports are free. The store cannot choose one.
pub const IP: [u8; 4] = [127, 0, 0, 3];

/// Ports that no other store of this process has, nor one that an earlier process has left.
pub fn ports(count: u16) -> Vec<u16> {
    static USED: AtomicU16 = AtomicU16::new(0);
    let process = u16::try_from(std::process::id() % 400).unwrap_or(0);
    let first = 20_000 + 100 * process + USED.fetch_add(count, Ordering::Relaxed);
    (first..first + count).collect()
}

impl SeaweedFs {
    /// Starts the program `weed` with its files in `directory`, and waits until it responds.
    ///
    /// # Panics
    /// If it does not start.
    pub fn start(weed: &Path, directory: &Path) -> Self {
        let config = directory.join("s3.json");
        let data = directory.join("data");
        write(&config, IDENTITIES);
        std::fs::create_dir_all(&data).expect("writable");
        let names = ["master", "volume", "filer", "s3"];
        let ip = Ipv4Addr::from(IP);
        let ports = ports(8);
        let mut command = Command::new(weed);
        // The store writes its logs there.
        command.env("TMPDIR", directory);
        command
            .args(["server", "-s3", "-s3.iam=false", "-s3.port.iceberg=0"])
            .arg(format!("-ip={ip}"))
            .arg(format!("-ip.bind={ip}"));
        command.args(["-master.telemetry=false", "-master.volumeSizeLimitMB=64", "-volume.max=20"]);
        command.arg(format!("-dir={}", data.display())).arg(format!("-s3.config={}", config.display()));
        for (name, pair) in names.iter().zip(ports.chunks(2)) {
            command.arg(format!("-{name}.port={}", pair[0])).arg(format!("-{name}.port.grpc={}", pair[1]));
        }
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let process = start(&mut command).expect("weed can be run");
        let address = SocketAddr::from((ip, ports[6]));
        let store = Self { process, ports, address, way: flaky_proxy(address) };
        until("the start of SeaweedFS", || TcpStream::connect(address).ok());
        let master = SocketAddr::from((ip, store.ports[0]));
        // While it starts, the store may close a connection without a response.
        let has_room = || {
            let mut stream = TcpStream::connect(master).ok()?;
            stream.write_all(b"GET /dir/assign HTTP/1.0\r\n\r\n").ok()?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer).ok()?;
            answer.contains("\"fid\"").then_some(())
        };
        until("room in SeaweedFS", has_room);
        store
    }

    /// The address of a bucket, which is created with its first file. The proxy loses responses to writes, and replays
    /// such requests late.
    pub fn bucket(&self) -> String {
        format!("s3://updates?endpoint=http://{}", self.way)
    }

    /// The public URL of that bucket.
    pub fn url(&self) -> String {
        format!("http://{}/updates/", self.address)
    }
}

impl Drop for SeaweedFs {
    fn drop(&mut self) {
        // It may have ended.
        let _ = self.process.kill();
        let _ = self.process.wait();
        for port in &self.ports {
            for name in ["master-grpc", "volume-grpc", "filer-grpc", "filer", "s3-grpc", "s3"] {
                let _ = std::fs::remove_file(format!("/tmp/seaweedfs-{name}-{port}.sock"));
            }
        }
    }
}

/// The lines before the body of a request or a response, and the length that they state.
fn read_head(reader: &mut BufReader<&TcpStream>) -> io::Result<(Vec<u8>, Option<u64>)> {
    let mut head = Vec::new();
    let mut length = None;
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        if line.trim().is_empty() {
            return Ok((head, length));
        }
        if let Some(bytes) = line.to_lowercase().strip_prefix("content-length:") {
            length = Some(bytes.trim().parse().map_err(io::Error::other)?);
        }
        head.extend_from_slice(line.as_bytes());
    }
}

/// A whole request, after which the store closes the connection.
fn read_request(client: &TcpStream) -> io::Result<Vec<u8>> {
    let mut reader = BufReader::new(client);
    let (mut request, length) = read_head(&mut reader)?;
    request.extend_from_slice(b"Connection: close\r\n\r\n");
    reader.take(length.unwrap_or(0)).read_to_end(&mut request)?;
    Ok(request)
}

fn send(server: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server)?;
    stream.write_all(request)?;
    let mut reader = BufReader::new(&stream);
    let (mut answer, length) = read_head(&mut reader)?;
    answer.extend_from_slice(b"\r\n");
    // On a busy machine, the store sometimes sends a whole file and never closes the connection.
    reader.take(length.unwrap_or(u64::MAX)).read_to_end(&mut answer)?;
    Ok(answer)
}

/// Starts an unreliable proxy to `server`, and returns its address. Its threads end with the process.
fn flaky_proxy(server: SocketAddr) -> SocketAddr {
    static WRITTEN: AtomicUsize = AtomicUsize::new(0);
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound");
    let pass = move |mut client: TcpStream| -> io::Result<()> {
        let request = read_request(&client)?;
        let answer = send(server, &request)?;
        if request.starts_with(b"PUT ") {
            match WRITTEN.fetch_add(1, Ordering::Relaxed) % 10 {
                3 => return Ok(()),
                6 => {
                    thread::spawn(move || {
                        thread::sleep(REPLAY_DELAY);
                        send(server, &request)
                    });
                }
                _ => {}
            }
        }
        client.write_all(&answer)
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            // The client may have been killed.
            thread::spawn(move || pass(client));
        }
    });
    address
}
