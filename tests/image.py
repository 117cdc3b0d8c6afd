#!/usr/bin/env python3
"""Writes a container image as an OCI layout, without a builder: image.py LAYOUT CONFIG DIRECTORY...

Each DIRECTORY becomes a gzip layer. CONFIG is the JSON of the image's settings, such as {"Cmd": ["sh"]}.
"""

import gzip
import hashlib
import json
import platform
import subprocess
import sys
from pathlib import Path

layout, settings, directories = Path(sys.argv[1]), json.loads(sys.argv[2]), sys.argv[3:]
(layout / "blobs/sha256").mkdir(parents=True)


def digest(content):
    return "sha256:" + hashlib.sha256(content).hexdigest()


def store(kind, content):
    (layout / "blobs" / digest(content).replace(":", "/")).write_bytes(content)
    return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": digest(content), "size": len(content)}


tars = [subprocess.check_output(["tar", "-c", "--sort=name", "--numeric-owner", "-C", path, "."]) for path in directories]
config = {
    "os": "linux",
    "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
    "config": settings,
    "rootfs": {"type": "layers", "diff_ids": [digest(tar) for tar in tars]},
}
manifest = {
    "schemaVersion": 2,
    "mediaType": "application/vnd.oci.image.manifest.v1+json",
    "config": store("config.v1+json", json.dumps(config).encode()),
    "layers": [store("layer.v1.tar+gzip", gzip.compress(tar, 6, mtime=0)) for tar in tars],
}
index = {"schemaVersion": 2, "manifests": [store("manifest.v1+json", json.dumps(manifest).encode())]}
(layout / "index.json").write_text(json.dumps(index))
(layout / "oci-layout").write_text('{"imageLayoutVersion": "1.0.0"}')
