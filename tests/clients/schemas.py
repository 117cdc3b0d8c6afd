#!/usr/bin/env python3
"""Checks docs/schemas with independent validators: schemas.py RECORDING...

Each recorded request, response and setting must be valid, and so must the settings that the pages show.
"""

import json
import re
import sys
from pathlib import Path
from urllib.parse import parse_qsl

import tomllib
from jsonschema import Draft7Validator, Draft202012Validator
from openapi_spec_validator import validate

ROOT = Path(__file__).resolve().parents[2]
API = json.loads((ROOT / "docs/schemas/openapi.json").read_text())
SETTINGS = Draft7Validator(json.loads((ROOT / "docs/schemas/updraft.schema.json").read_text()))
JSON = "application/json"


def closed(schema):
    """Forbids fields that a type does not name. Responses may gain fields, so the document itself allows them."""
    if "properties" not in schema:
        return schema
    # `true` stands for the fields of later versions, which a type keeps.
    kept = {key: value for key, value in schema.items() if (key, value) != ("additionalProperties", True)}
    return {**kept, "unevaluatedProperties": False}


def check(schema, value):
    schemas = {name: closed(schema) for name, schema in API["components"]["schemas"].items()}
    Draft202012Validator({**schema, "components": {"schemas": schemas}}).validate(value)


def check_call(request, body, response):
    method, target = request.split(" ")
    path, _, query = target.partition("?")
    operation = API["paths"][path][method.lower()]
    if method == "GET":
        parameters = {parameter["name"]: parameter for parameter in operation["parameters"]}
        given = dict(parse_qsl(query))
        assert all(name in given for name, parameter in parameters.items() if parameter["required"]), request
        for name, text in given.items():
            check(parameters[name]["schema"], json.loads(text) if re.fullmatch(r"true|false|\d+", text) else text)
    else:
        check(operation["requestBody"]["content"][JSON]["schema"], body)
    check(operation["responses"]["200"]["content"][JSON]["schema"], response)


def main():
    validate(API)
    Draft7Validator.check_schema(SETTINGS.schema)

    calls = 0
    for recording in map(Path, sys.argv[1:]):
        SETTINGS.validate(tomllib.loads((recording / "settings.toml").read_text()))
        for _, request, body, response in json.loads((recording / "answers.json").read_text()):
            if " /v1/" in request:
                check_call(request, body, response)
                calls += 1
    assert calls > 10, f"{calls} calls: this test looks at too little"
    for name, sample in json.loads((ROOT / "node/api/src/tests/samples.json").read_text()).items():
        check({"$ref": f"#/components/schemas/{name}"}, sample)

    # A block without a table's heading may show a part of a subscription or of a [[notify]].
    for page in (ROOT / "docs").rglob("*.md"):
        for block in re.findall(r"^```toml\n(.*?)^```", page.read_text(), re.MULTILINE | re.DOTALL):
            if re.match(r"# [/~]", block) and "updraft.toml" not in block:
                continue  # the file of another program
            continued = '[[subscriptions]]\nproduct = "app"\n' if block.startswith("[subscriptions.") else ""
            keys = tomllib.loads(continued + block)
            forms = [keys, {"subscriptions": [{"product": "app"} | keys]}, {"notify": [keys]}]
            assert any(map(SETTINGS.is_valid, forms)), f"{page}: {next(SETTINGS.iter_errors(keys)).message}"

    for wrong in [
        "max_peer = 3",
        'max_peers = "3"',
        'role = "leader"',
        "subscriptions = [{ directory = '/opt/app' }]",
        "subscriptions = [{ product = 'app', health = { htp = 'http://localhost/' } }]",
        "assigned = { directory = '/opt/{product}', product = 'app' }",
    ]:
        assert not SETTINGS.is_valid(tomllib.loads(wrong)), wrong


main()
