"""A device with swupdate as it is, which asks hawkBit's API.

device.py publish DIR       writes a signed update.swu
device.py update URL DIR    installs what the server offers, restarts, and reports success. URL: .../token/TOKEN/PRODUCT
"""

import os
import pathlib
import re
import subprocess
import sys
import time

DESCRIPTION = """software = {{ version = "2.0.0"; hardware-compatibility: [ "1.0" ];
 files: ( {{ filename = "new"; path = "{installed}"; sha256 = "{sha256}"; }} ); }}"""


def openssl(*arguments):
    return subprocess.run(["openssl", *arguments], check=True, capture_output=True, text=True).stdout


def entry(number, name, data):
    """A file in a cpio archive with checksums, the form that swupdate reads."""
    checksum = 0 if name == "TRAILER!!!" else sum(data) & 0xFFFFFFFF
    fields = (number, 0o100644, 0, 0, 1, 0, len(data), 0, 0, 0, 0, len(name) + 1, checksum)
    head = b"070702" + b"".join(b"%08X" % field for field in fields) + name.encode() + b"\0"
    return head + b"\0" * (-len(head) % 4) + data + b"\0" * (-len(data) % 4)


def publish(directory):
    root = pathlib.Path(directory)
    root.mkdir(parents=True)
    key, certificate, description, signature, new = (
        f"{directory}-{name}" for name in ("key.pem", "certificate.pem", "sw-description", "signature", "new")
    )
    purpose = ["-addext", "extendedKeyUsage=emailProtection", "-subj", "/CN=test"]
    openssl("req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", key, "-out", certificate, *purpose)
    pathlib.Path(new).write_bytes(b"the new firmware\n" * 1000)
    sha256 = openssl("dgst", "-sha256", "-r", new).split()[0]
    pathlib.Path(description).write_text(DESCRIPTION.format(installed=f"{directory}-installed", sha256=sha256))
    sign = ["-sign", "-in", description, "-out", signature, "-signer", certificate, "-inkey", key]
    openssl("cms", *sign, "-outform", "DER", "-nosmimecap", "-binary")
    files = [("sw-description", description), ("sw-description.sig", signature), ("new", new)]
    entries = [entry(number, name, pathlib.Path(path).read_bytes()) for number, (name, path) in enumerate(files, 1)]
    (root / "update.swu").write_bytes(b"".join(entries) + entry(0, "TRAILER!!!", b""))


def settings(server, token, tenant, certificate):
    """The settings in the guide for devices, with the names that are others here."""
    guide = pathlib.Path(__file__).resolve().parents[2] / "docs/how-to/update-devices.md"
    text = guide.read_text().split("# /etc/swupdate.cfg\n")[1].split("```")[0]
    names = {"http://127.0.0.1:8888": server, "gateway": tenant, "/etc/swupdate/certificate.pem": certificate}
    for there, here in names.items():
        assert f'"{there}"' in text, there
        text = text.replace(f'"{there}"', f'"{here}"')
    text, tokens = re.subn(r'token = "[^"]*"', f'token = "{token}"', text)
    assert tokens == 1, text
    return text


# Such devices ask for no update before the server has taken this.
IDENTITY = 'identify: ( { name = "board"; value = "1.0"; } );\n'


def update(url, directory):
    server, path = url.split("/token/")
    token, tenant = path.split("/")
    log, sockets, config = (pathlib.Path(f"{directory}-{name}") for name in ("log", "sockets", "swupdate.cfg"))
    sockets.mkdir()
    config.write_text(settings(server, token, tenant, f"{directory}-certificate.pem") + IDENTITY)

    def swupdate(more, wanted):
        """Runs it until it says what is wanted."""
        options = ["-v", "-f", str(config), "-H", "board:1.0", "-u", f"-p 1 {more}"]
        with log.open("w") as output:
            environment = os.environ | {"TMPDIR": str(sockets)}
            process = subprocess.Popen(["swupdate", *options], stdout=output, stderr=output, env=environment)
        for _ in range(600):
            if wanted in log.read_text(errors="replace") or process.poll() is not None:
                break
            time.sleep(0.1)
        # It ends the processes that it has started.
        process.terminate()
        process.wait()
        said = log.read_text(errors="replace")
        assert wanted in said, said

    swupdate("", "Please restart SWUpdate")
    assert pathlib.Path(f"{directory}-installed").read_bytes().startswith(b"the new firmware")
    swupdate("-c 2", "No pending action on server")
    print("updated to 2.0.0")


{"publish": publish, "update": update}[sys.argv[1]](*sys.argv[2:])
