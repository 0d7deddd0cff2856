"""Writes seeds that come from other files of the repository, such as the table of awkward values.

Usage: seeds.py FOLDER. A target's seeds go into FOLDER/TARGET/seeds.
"""

import json
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
NOW_NS = b"1800000000000000000"
CODE = {
    "cart.py": 'KEY = "new-cart"\nif client.get_boolean_value(KEY, False) and user:\n    new()\nelse:\n    old()\n',
    "cart.tsx": 'const on = await client.getBooleanValue("new-cart", false);\nconst a = on ? <New /> : <Old />;\n',
    "cart.go": 'package a\nfunc f() {\nif on, _ := c.BooleanValue(x, "new-cart", false, e); !on {\nreturn\n}\n}\n',
    "Cart.java": 'class Cart { int f() { return client.getBooleanValue("new-cart", false) ? 1 : 2; } }\n',
    "Cart.cs": 'class Cart { async void F() { if (await client.GetBooleanValueAsync("new-cart", false)) New(); } }\n',
    "cart.rs": 'fn f() { if client.get_bool_value("new-cart", None, None).await.unwrap_or(false) { new(); } }\n',
}

type Seed = tuple[str, bytes]


def field(number: int, value: bytes) -> bytes:
    """A Protobuf field of fewer than 128 bytes."""
    return bytes([number << 3 | 2, len(value)]) + value


def of_json(value: bytes) -> Iterator[Seed]:
    event = b'{"type": "track", "event": "paid", "userId": %s, "timestamp": %s, "properties": {"value": %s}}'
    yield "values", value
    yield "values", b'{"targetingKey": %s, "a": [%s]}' % (value, value)
    yield "requests", b'{"context": {"targetingKey": %s, "a": %s}}' % (value, value)
    yield "requests", event % (value, value, value)
    yield "requests", b'user=customer.id|device,event=name\n{"name": "paid", "customer": {"id": %s}}' % value
    yield "data_file", b'{"user_id": %s, "amount": %s}\n{"user_id": "ada"}\n' % (value, value)

    kind = b"stringValue" if value.startswith(b'"') else b"doubleValue"
    attributes = b'"attributes": [{"key": "http.route", "value": {"%s": %s}}]' % (kind, value)
    span = b'{"name": "a", "startTimeUnixNano": %s, "endTimeUnixNano": %s, %s}' % (NOW_NS, NOW_NS, attributes)
    metric = b'{"name": "a", "gauge": {"dataPoints": [{"asDouble": %s, %s}]}}' % (value, attributes)
    yield "otlp", b't{"resourceSpans": [{"scopeSpans": [{"spans": [%s]}]}]}' % span
    yield "otlp", b'm{"resourceMetrics": [{"scopeMetrics": [{"metrics": [%s]}]}]}' % metric


def of_bytes(text: bytes) -> Iterator[Seed]:
    yield "values", field(2, field(1, text))
    yield "requests", field(1, text) + field(2, field(1, text))
    yield "otlp", b"t" + field(1, field(2, field(2, field(5, text))))
    yield "otlp", b"l" + field(1, field(2, field(2, field(5, field(1, text)))))
    yield "remote_write", field(1, field(1, field(1, b"__name__") + field(2, text)))
    yield from of_json(b'"%s"' % text)


def of_cell(cell: str) -> Iterator[Seed]:
    yield "values", cell.encode()
    yield "rule_syntax", cell.encode()
    yield "data_file", f"user_id,amount\n{cell},1.5\nada,{cell}\n".encode()
    yield "data_file", f"Orders\r\nuser_id;amount\r\n{cell};1.234,5\r\n".encode("utf-16")


def seeds() -> Iterator[Seed]:
    for row in json.loads((ROOT / "nodes/values/tests/awkward.json").read_text()):
        if "json" in row:
            yield from of_json(row["json"].encode())
        if "hex" in row:
            yield from of_bytes(bytes.fromhex(row["hex"]))
        if "cell" in row:
            yield from of_cell(row["cell"])

    for text in ("flagSetId=shop,source=production", "1h30m", "+2d", "2027-03-28 02:30 Europe/Berlin"):
        yield "rule_syntax", text.encode()
    for path in sorted(ROOT.glob("nodes/datafile/fixtures/*")):
        yield "data_file", path.read_bytes()
    for path in sorted(ROOT.glob("tests/fixtures/*/flags.yaml")):
        yield "flag_file", path.read_bytes()
    for line in (ROOT / "actors/language/corpus/development.jsonl").read_text().splitlines():
        yield "question_and_code", json.loads(line)["text"].encode()
    for name, code in CODE.items():
        yield "question_and_code", f"src/{name}\n{code}".encode()


def main() -> None:
    for number, (target, seed) in enumerate(seeds()):
        folder = Path(sys.argv[1], target, "seeds")
        folder.mkdir(parents=True, exist_ok=True)
        (folder / str(number)).write_bytes(seed)


if __name__ == "__main__":
    main()
