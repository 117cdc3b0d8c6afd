"""Reads what two nodes say to each other: it stands between them, and has the keys of both."""

import datetime
import select
import socket
import ssl
import threading
from collections import defaultdict
from contextlib import suppress

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519

# In a certificate of libp2p: the node's key, and its signature of the certificate's own key.
NODE_KEY = x509.ObjectIdentifier("1.3.6.1.4.1.53594.1.1")


def der(kind, body):
    return bytes([kind, 0x81, len(body)] if len(body) > 127 else [kind, len(body)]) + body


def tls(node_key, role, scratch):
    """The TLS settings of the node with this key file."""
    node = ed25519.Ed25519PrivateKey.from_private_bytes(bytes.fromhex(node_key.read_text().split()[0]))
    own = ec.generate_private_key(ec.SECP256R1())
    encoding, form = serialization.Encoding, serialization.PublicFormat
    public = b"\x08\x01\x12\x20" + node.public_key().public_bytes(encoding.Raw, form.Raw)
    certified = own.public_key().public_bytes(encoding.DER, form.SubjectPublicKeyInfo)
    proof = der(0x30, der(4, public) + der(4, node.sign(b"libp2p-tls-handshake:" + certified)))
    nobody, start = x509.Name([]), datetime.datetime(2020, 1, 1)
    certificate = x509.CertificateBuilder(nobody, nobody, own.public_key(), 1, start, start.replace(year=2120))
    certificate = certificate.add_extension(x509.UnrecognizedExtension(NODE_KEY, proof), critical=True)
    private = own.private_bytes(encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    path = scratch / f"{role.name}.pem"
    path.write_bytes(certificate.sign(own, hashes.SHA256()).public_bytes(encoding.PEM) + private)
    context = ssl.SSLContext(role)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if role == ssl.PROTOCOL_TLS_SERVER:
        context.num_tickets = 0
    context.load_cert_chain(path)
    context.set_alpn_protocols(["libp2p"])
    return context


def line(connection):
    """A line of the negotiation before TLS."""
    text = connection.recv(1)
    while len(text) <= text[0]:
        text += connection.recv(text[0] + 1 - len(text))
    return text


class Tap:
    """Passes on the connections of one node to another one, and keeps what is said."""

    def __init__(self, client_key, server_key, port, scratch):
        self.target = ("127.0.0.1", port)
        self.as_client = tls(client_key, ssl.PROTOCOL_TLS_CLIENT, scratch)
        self.as_server = tls(server_key, ssl.PROTOCOL_TLS_SERVER, scratch)
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"/ip4/127.0.0.1/tcp/{self.listener.getsockname()[1]}"
        self.connections = []
        threading.Thread(target=self.listen, daemon=True).start()

    def listen(self):
        while True:
            threading.Thread(target=self.pass_on, args=self.listener.accept()[:1], daemon=True).start()

    def pass_on(self, client):
        # A node may have ended, or give up.
        with suppress(OSError, IndexError), client, socket.create_connection(self.target) as server:
            server.sendall(line(client) + line(client))
            client.sendall(line(server) + line(server))
            with self.as_client.wrap_socket(server) as server, self.as_server.wrap_socket(client, True) as client:
                said = {client: bytearray(), server: bytearray()}
                self.connections.append(list(said.values()))
                while True:
                    ready = [end for end in said if end.pending()] or select.select(list(said), [], [])[0]
                    for end in ready:
                        data = end.recv(65536)
                        if not data:
                            return
                        said[end] += data
                        (server if end is client else client).sendall(data)


def number(data, at):
    """A variable-length number, and where it ends."""
    value = shift = 0
    while True:
        value, shift, at = value | (data[at] & 127) << shift, shift + 7, at + 1
        if data[at - 1] < 128:
            return value, at


def parts(data):
    """Texts with their lengths in front of them."""
    at = 0
    while at < len(data):
        length, at = number(data, at)
        yield data[at : at + length]
        at += length


def field(message, wanted):
    """The values of a field of a protobuf message that has only texts and small numbers."""
    at = 0
    while at < len(message):
        key, at = number(message, at)
        value, end = number(message, at)
        if key & 7 == 2:
            at, end = end, end + value
            value = message[at:end]
        if key >> 3 == wanted:
            yield value
        at = end


def after_names(data):
    """The protocol that was agreed on, and what was said then."""
    name = ""
    while data[1:2] == b"/":
        name, data = data[1 : data[0]].decode(), data[data[0] + 1 :]
    return name, data


def frames(data):
    while data:
        end = 4 + int.from_bytes(data[:4], "big")
        yield data[4:end]
        data = data[end:]


def streams(said):
    """What both ends of a connection said on each yamux stream, with its protocol."""
    found = defaultdict(lambda: [b"", b""])
    for end, data in enumerate(said):
        _, data = after_names(bytes(data))
        while data:
            length = int.from_bytes(data[8:12], "big")
            if data[1] == 0:
                found[int.from_bytes(data[4:8], "big")][end] += data[12 : 12 + length]
                data = data[length:]
            data = data[12:]
    for stream, both in sorted(found.items()):
        if stream == 1:
            yield "credential", both
        else:
            # The server opens those with even numbers. Who opened it comes first.
            (name, one), (_, other) = map(after_names, both if stream % 2 else both[::-1])
            yield name, [one, other]


def messages(said):
    """The messages of a connection, each with its kind."""
    for name, both in streams(said):
        if name == "credential":
            yield from zip(("credential", "answer"), (next(frames(data)) for data in both), strict=True)
        elif name == "/updraft/transfer/1/control":
            yield from (("control", frame) for data in both for frame in frames(data) if frame)
        elif name == "/updraft/transfer/1/data":
            yield from (("block", data[:16]) for data in both if data)
        elif name == "/updraft/meta/1":
            yield from ((kind, next(frames(data))) for kind, data in zip(("question", "reply"), both, strict=True) if data)
        elif name.startswith("/meshsub/"):
            rpcs = [rpc for data in both for rpc in parts(data)]
            yield from (("head", data) for rpc in rpcs for sent in field(rpc, 2) for data in field(sent, 2))
