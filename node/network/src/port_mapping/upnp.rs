//! UPnP Internet Gateway Device: ports are forwarded by HTTP requests to the router.
//!
//! Any device of the network may respond to a search, and name any address. So requests go only to the router itself,
//! and the size of its responses is bounded.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::num::NonZeroU16;
use std::time::Duration;

use reqwest::header::CONTENT_TYPE;
use tokio::net::UdpSocket;
use tokio::time::timeout;
use updraft_http::http_client::{DIRECT_CLIENT, describe_error, read_body};
use updraft_protocol::text::quote;
use url::Url;

/// The SSDP multicast address.
const SSDP_ADDRESS: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(239, 255, 255, 250), 1900);
/// Timeout of a search. Devices may wait for a second before they respond.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size of a router's response, in bytes. A device description has only a few kilobytes.
const MAX_RESPONSE_BYTES: u64 = 64 * 1024;
/// Maximum number of a router's WAN connection services that are tried. Bounds the cost of a description that lists
/// very many.
const MAX_CONNECTIONS: usize = 8;
/// Maximum number of external ports that are tried, if other mappings have taken them.
const MAX_PORTS: usize = 8;

/// The UPnP error code for an external port that is already mapped, from the `WANIPConnection` specification.
const MAPPING_CONFLICT: &str = "718";
const ONLY_PERMANENT_LEASES: &str = "725";

/// A failed UPnP request.
#[derive(Debug, thiserror::Error)]
enum UpnpError {
    #[error("{0}")]
    NoResponse(String),
    #[error("the router answered with error {code} ({text})")]
    Code { code: String, text: String },
}

impl UpnpError {
    fn has_code(&self, expected: &str) -> bool {
        matches!(self, Self::Code { code, .. } if code == expected)
    }
}

/// Returns the text of the first XML element called `name`. No XML parser is used: routers' responses are simple, and
/// often malformed.
fn element_text<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, element) = xml.split_once(&format!("<{name}"))?;
    let (_, text) = element.split_once('>')?;
    Some(text.split('<').next()?.trim())
}

/// Sends an HTTP request to `router`, whatever host `url` names. `action` is the name and body of a SOAP action to
/// post. Returns whether the status was a success, and the response body.
async fn request(router: Ipv4Addr, url: &Url, action: Option<(&str, String)>) -> Result<(bool, String), String> {
    let mut url = url.clone();
    url.set_ip_host(router.into()).map_err(|()| format!("'{}' is not a URL of the router", quote(url.as_str())))?;
    let request = match action {
        Some((name, body)) => {
            let post = DIRECT_CLIENT.post(url).header("SOAPAction", name);
            post.header(CONTENT_TYPE, "text/xml; charset=\"utf-8\"").body(body)
        }
        None => DIRECT_CLIENT.get(url),
    };
    let response = request.timeout(REQUEST_TIMEOUT).send().await.map_err(|error| describe_error(&error))?;
    let is_success = response.status().is_success();
    let body = read_body(response, "answer", MAX_RESPONSE_BYTES).await?;
    Ok((is_success, String::from_utf8_lossy(&body).into_owned()))
}

/// Finds the URL of the router's description.
async fn search(router: Ipv4Addr, local_ip: Ipv4Addr) -> Result<Url, String> {
    let text = format!(
        "M-SEARCH * HTTP/1.1\r\nHost: {SSDP_ADDRESS}\r\nMan: \"ssdp:discover\"\r\nMX: 1\r\n\
         ST: urn:schemas-upnp-org:device:InternetGatewayDevice:1\r\n\r\n"
    );
    let search = async {
        let socket = UdpSocket::bind((local_ip, 0)).await?;
        // Some routers answer only one of the two.
        for address in [SSDP_ADDRESS, SocketAddrV4::new(router, SSDP_ADDRESS.port())] {
            socket.send_to(text.as_bytes(), address).await?;
        }
        let mut response = [0; 1_500];
        loop {
            let (length, from) = socket.recv_from(&mut response).await?;
            let response = String::from_utf8_lossy(&response[..length]);
            let mut headers = response.lines().filter_map(|line| line.split_once(':'));
            let location = headers.find(|(name, _)| name.eq_ignore_ascii_case("location"));
            if let Some(url) = location.and_then(|(_, url)| url.trim().parse().ok())
                && from.ip() == router
            {
                return Ok::<Url, std::io::Error>(url);
            }
        }
    };
    match timeout(SEARCH_TIMEOUT, search).await {
        Ok(found) => found.map_err(|error| error.to_string()),
        Err(_) => Err("no answer".to_owned()),
    }
}

/// A router's `WANIPConnection` or `WANPPPConnection` service.
#[derive(Debug)]
struct WanService {
    router: Ipv4Addr,
    url: Url,
    kind: String,
}

/// The WAN services that a device description lists.
fn services(router: Ipv4Addr, location: &Url, description: &str) -> Vec<WanService> {
    let base =
        element_text(description, "URLBase").and_then(|url| url.parse().ok()).unwrap_or_else(|| location.clone());
    let service = |text: &str| {
        let kind = element_text(text, "serviceType")?.to_owned();
        let is_connection = kind.contains(":WANIPConnection:") || kind.contains(":WANPPPConnection:");
        let url = base.join(element_text(text, "controlURL")?).ok()?;
        is_connection.then_some(WanService { router, url, kind })
    };
    description.split("<service>").skip(1).filter_map(service).take(MAX_CONNECTIONS).collect()
}

impl WanService {
    async fn call(&self, action: &str, arguments: &[(&str, &str)]) -> Result<String, UpnpError> {
        let arguments: Vec<String> =
            arguments.iter().map(|(name, value)| format!("<{name}>{value}</{name}>")).collect();
        let arguments = arguments.concat();
        let kind = &self.kind;
        let body = format!(
            "<?xml version=\"1.0\"?>\r\n\
             <s:Envelope xmlns:s=\"http://schemas.xmlsoap.org/soap/envelope/\" \
             s:encodingStyle=\"http://schemas.xmlsoap.org/soap/encoding/\"><s:Body>\
             <u:{action} xmlns:u=\"{kind}\">{arguments}</u:{action}></s:Body></s:Envelope>\r\n"
        );
        let name = format!("\"{kind}#{action}\"");
        let response = request(self.router, &self.url, Some((&name, body))).await;
        let (is_success, response) = response.map_err(UpnpError::NoResponse)?;
        if is_success {
            return Ok(response);
        }
        let text = |name| quote(element_text(&response, name).unwrap_or("unknown"));
        Err(UpnpError::Code { code: text("errorCode"), text: text("errorDescription") })
    }

    async fn external_ip(&self) -> Result<Ipv4Addr, UpnpError> {
        let response = self.call("GetExternalIPAddress", &[]).await?;
        let ip = element_text(&response, "NewExternalIPAddress").and_then(|text| text.parse().ok());
        // Some routers do not reveal a private address.
        ip.filter(|ip: &Ipv4Addr| !ip.is_unspecified()).ok_or_else(|| {
            let text = "the router has no public address, so another router is in front of it, probably the provider's";
            UpnpError::NoResponse(text.to_owned())
        })
    }

    async fn add_mapping(&self, external_port: NonZeroU16, to: SocketAddrV4, lease: Duration) -> Result<(), UpnpError> {
        let arguments = [
            ("NewRemoteHost", ""),
            ("NewExternalPort", &external_port.to_string()),
            ("NewProtocol", "TCP"),
            ("NewInternalPort", &to.port().to_string()),
            ("NewInternalClient", &to.ip().to_string()),
            ("NewEnabled", "1"),
            ("NewPortMappingDescription", "updraft"),
            ("NewLeaseDuration", &lease.as_secs().to_string()),
        ];
        match self.call("AddPortMapping", &arguments).await {
            Err(error) if error.has_code(ONLY_PERMANENT_LEASES) && !lease.is_zero() => {
                Box::pin(self.add_mapping(external_port, to, Duration::ZERO)).await
            }
            response => response.map(|_| ()),
        }
    }
}

/// A port that the router forwards.
#[derive(Debug)]
pub(super) struct UpnpMapping {
    service: WanService,
    pub(super) external_port: NonZeroU16,
}

impl UpnpMapping {
    /// Maps `external_port` to this node, or a random port if that is taken. Also returns the router's external
    /// address.
    pub(super) async fn open(
        router: Ipv4Addr,
        to: SocketAddrV4,
        external_port: NonZeroU16,
        lease: Duration,
    ) -> Result<(Ipv4Addr, Self), String> {
        let location = search(router, *to.ip()).await?;
        let (_, description) = request(router, &location, None).await?;
        let mut result = Err("the router's description names no connection".to_owned());
        for service in services(router, &location, &description) {
            // A router may have several connections, and use one of them.
            match service.external_ip().await {
                Err(error) => result = Err(error.to_string()),
                Ok(ip) => return service.open(to, external_port, lease).await.map(|mapping| (ip, mapping)),
            }
        }
        result
    }

    pub(super) async fn remove(self) -> Result<(), String> {
        let port = self.external_port.to_string();
        let arguments = [("NewRemoteHost", ""), ("NewExternalPort", &port), ("NewProtocol", "TCP")];
        self.service.call("DeletePortMapping", &arguments).await.map(|_| ()).map_err(|error| error.to_string())
    }
}

impl WanService {
    async fn open(self, to: SocketAddrV4, preferred: NonZeroU16, lease: Duration) -> Result<UpnpMapping, String> {
        let mut external_port = preferred;
        for _ in 0..MAX_PORTS {
            match self.add_mapping(external_port, to, lease).await {
                Ok(()) => return Ok(UpnpMapping { service: self, external_port }),
                Err(error) if error.has_code(MAPPING_CONFLICT) => {
                    external_port = NonZeroU16::MIN.saturating_add(rand::random_range(1_024..u16::MAX));
                }
                Err(error) => return Err(error.to_string()),
            }
        }
        Err("other machines have taken all ports that were tried".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_connections_of_a_router_are_found_in_its_description() {
        let service = |kind: &str, url: &str| {
            format!(
                "<service><serviceType>urn:schemas-upnp-org:service:{kind}</serviceType><controlURL>{url}</controlURL></service>"
            )
        };
        let list = [
            service("Layer3Forwarding:1", "/a"),
            service("WANPPPConnection:1", "b"),
            service("WANIPConnection:2", "/c?d"),
        ];
        let location: Url = "http://192.0.2.1:5000/root/description.xml".parse().expect("a URL");
        let found = |description: &str| -> Vec<String> {
            services(Ipv4Addr::LOCALHOST, &location, description)
                .into_iter()
                .map(|service| service.url.to_string())
                .collect()
        };
        let description = format!("<root><device><serviceList>{}</serviceList></device></root>", list.concat());
        assert_eq!(found(&description), ["http://192.0.2.1:5000/root/b", "http://192.0.2.1:5000/c?d"]);
        let base = description.replace("<device>", "<URLBase>http://192.0.2.1:80/</URLBase><device>");
        assert_eq!(found(&base), ["http://192.0.2.1/b", "http://192.0.2.1/c?d"]);
        assert_eq!(found(&description.repeat(100)).len(), MAX_CONNECTIONS);
        for broken in ["", "<service>", "<service><serviceType>x:WANIPConnection:1", "</service><serviceType"] {
            assert_eq!(found(broken), [""; 0], "{broken}");
        }
    }

    #[test]
    fn texts_are_found_behind_attributes_and_only_if_they_are_there() {
        let response = "<s:Body><NewExternalIPAddress dt=\"string\"> 192.0.2.7 </NewExternalIPAddress></s:Body>";
        assert_eq!(element_text(response, "NewExternalIPAddress"), Some("192.0.2.7"));
        assert_eq!(element_text(response, "errorCode"), None);
        assert_eq!(element_text("<errorCode", "errorCode"), None);
    }
}
