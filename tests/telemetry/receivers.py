"""Sends telemetry with the official OpenTelemetry exporters and a real Prometheus.

    PYTHONPATH=tests python -m telemetry.receivers [--flood] [--cluster]

With --cluster, the senders talk to a follower of three nodes.
"""

import itertools
import json
import os
import re
import socket
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import grpc
import prometheus_client
from opentelemetry.exporter.otlp.proto.grpc.log_exporter import (
    OTLPLogExporter as GrpcLogs,
)
from opentelemetry.exporter.otlp.proto.grpc.metric_exporter import (
    OTLPMetricExporter as GrpcMetrics,
)
from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import (
    OTLPSpanExporter as GrpcSpans,
)
from opentelemetry.exporter.otlp.proto.http import Compression
from opentelemetry.exporter.otlp.proto.http.log_exporter import (
    OTLPLogExporter as HttpLogs,
)
from opentelemetry.exporter.otlp.proto.http.metric_exporter import (
    OTLPMetricExporter as HttpMetrics,
)
from opentelemetry.exporter.otlp.proto.http.trace_exporter import (
    OTLPSpanExporter as HttpSpans,
)
from opentelemetry.logs import SeverityNumber
from opentelemetry.sdk.logs import LoggerProvider
from opentelemetry.sdk.logs.export import BatchLogRecordProcessor
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader
from opentelemetry.sdk.metrics.view import ExponentialBucketHistogramAggregation, View
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.trace import StatusCode

from harness import Cluster, free_address, spawn, wait_for


def create_flag(cluster: Cluster, flag: str) -> None:
    cluster.run(f"flag set {flag} --type boolean --variant on=true --variant off=false --default off")


def series(cluster: Cluster, flag: str, options: str = "") -> dict[str, Any]:
    return {row["metric"]: row for row in cluster.read(f"telemetry show --flag {flag} {options}").get("series", [])}


def exporters(address: str, protocol: str, gzip: bool) -> list[Any]:
    url = f"http://{address}"
    if protocol == "grpc":
        compression = grpc.Compression.Gzip if gzip else grpc.Compression.NoCompression
        return [kind(url, compression=compression) for kind in (GrpcMetrics, GrpcSpans, GrpcLogs)]
    kinds: dict[str, Any] = {"metrics": HttpMetrics, "traces": HttpSpans, "logs": HttpLogs}
    encoding = Compression.Gzip if gzip else Compression.NoCompression
    return [kind(f"{url}/v1/{signal}", compression=encoding) for signal, kind in kinds.items()]


def serve_requests(flag: str, metric_exporter: Any, span_exporter: Any, log_exporter: Any) -> None:
    """Two export intervals, each with requests of 1 to 100 ms. The ten slowest fail."""
    resource = Resource({"os.name": "ios"})
    view = View(instrument_name="cart.size", aggregation=ExponentialBucketHistogramAggregation())
    meters = MeterProvider([PeriodicExportingMetricReader(metric_exporter)], resource, views=[view])
    tracers, loggers = TracerProvider(resource=resource), LoggerProvider(resource)
    tracers.add_span_processor(BatchSpanProcessor(span_exporter))
    loggers.add_log_record_processor(BatchLogRecordProcessor(log_exporter))
    meter, tag = meters.get_meter("shop"), {f"feature_flag.{flag}": "on"}
    durations, sizes = meter.create_histogram("db.duration"), meter.create_histogram("cart.size")
    orders = meter.create_counter("orders")
    for _ in range(2):
        for ms in range(1, 101):
            durations.record(ms, {**tag, "error.type": "timeout"} if ms > 90 else tag)
            sizes.record(ms, tag)
            orders.add(2, tag)
            now = time.time_ns()
            span = tracers.get_tracer("shop").start_span("GET /cart", start_time=now - ms * 1_000_000)
            span.add_event("feature_flag.evaluation", {"feature_flag.key": flag, "feature_flag.result.variant": "on"})
            if ms > 90:
                span.set_status(StatusCode.ERROR)
                line = f"payment timed out after {ms} ms"
                loggers.get_logger("shop").emit(body=line, severity_number=SeverityNumber.ERROR, attributes=tag)
            span.end(now)
        meters.force_flush()
    for provider in (meters, tracers, loggers):
        provider.shutdown()


def check_sdk(cluster: Cluster, protocol: str, temporality: str) -> None:
    flag = f"{protocol}-{temporality}"
    create_flag(cluster, flag)
    os.environ["OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE"] = temporality
    serve_requests(flag, *exporters(cluster.address, protocol, gzip=temporality == "delta"))
    wait_for(f"the logs of {flag}", lambda: cluster.read(f"telemetry show --flag {flag}").get("logs"))
    wait_for(f"the metrics of {flag}", lambda: series(cluster, flag).get("orders", {}).get("sum", 0) >= 400)
    time.sleep(len(cluster.nodes) - 1)  # Another node's buckets and segments follow its totals.
    found = series(cluster, flag)
    for metric in ("db.duration", "cart.size", "GET /cart.duration"):
        row = found[metric]
        assert (row["count"], row["mean"]) == (200, 50.5), row
        assert abs(row["p50"] - 50) < 3 and abs(row["p99"] - 99) < 6, row
    assert found["db.duration.error"]["mean"] == found["GET /cart.error"]["mean"] == 0.1, found
    assert found["orders"]["sum"] == 400, found
    assert series(cluster, flag, "--segments")["orders"]["segment"] == "os.name=ios"
    (log,) = cluster.read(f"telemetry show --flag {flag}")["logs"]
    assert log["template"].startswith("payment timed out") and log["count"] == "20", log


def check_prometheus(cluster: Cluster, stack: ExitStack) -> None:
    registry = prometheus_client.CollectorRegistry()
    labels = ["feature_flag_new_cart", "code"]
    histogram = prometheus_client.Histogram("latency_seconds", "Latency", labels, registry=registry)
    good, bad = histogram.labels("on", "200"), histogram.labels("on", "503")
    counter = prometheus_client.Counter("visits", "Visits", labels, registry=registry).labels("on", "200")
    target, _ = prometheus_client.start_http_server(0, "127.0.0.1", registry)
    # Small batches on several shards split each histogram over requests.
    queue = {"batch_send_deadline": "200ms", "min_shards": 3, "max_samples_per_send": 10}
    config = {
        "global": {"scrape_interval": "500ms"},
        "scrape_configs": [{"job_name": "shop", "static_configs": [{"targets": [f"127.0.0.1:{target.server_port}"]}]}],
        "remote_write": [{"url": f"http://{cluster.address}/api/v1/write", "queue_config": queue}],
    }
    Path(cluster.folder, "prometheus.yml").write_text(json.dumps(config))
    prometheus = "prometheus --config.file=prometheus.yml --storage.tsdb.path=tsdb --log.level=error"
    process = spawn(stack, [*prometheus.split(), f"--web.listen-address={free_address()}"], cluster.folder)
    wait_for("two scrapes", lambda: "visits_total" in series(cluster, "new-cart"))
    time.sleep(1)
    for request in range(100):
        counter.inc()
        if request < 75:
            good.observe(0.125)
        else:
            bad.observe(2)

    def totals() -> list[object]:
        found = series(cluster, "new-cart")
        wanted = ("visits_total", "latency_seconds", "latency_seconds.error")
        return [found.get(metric, {}).get("sum") for metric in wanted]

    wait_for("the exact totals", lambda: totals() == [100, 59.375, 25])
    latency = series(cluster, "new-cart")["latency_seconds"]
    assert latency["count"] == 100 and 0.1 < latency["p50"] < 0.25 and 1 < latency["p99"] <= 2.5, latency
    process.kill()


def counters(users: range, name: str = "clicks") -> dict[str, Any]:
    """OTLP JSON with one new cumulative stream per user."""
    now = time.time_ns()

    def point(user: int) -> dict[str, Any]:
        labels = {"feature_flag.new-cart": "on", "device": f"d{user % 499}", "region": f"r{user // 499}"}
        attributes = [{"key": key, "value": {"stringValue": value}} for key, value in labels.items()]
        return {"attributes": attributes, "startTimeUnixNano": now - 1, "timeUnixNano": str(now), "asInt": "1"}

    data = {"aggregationTemporality": 2, "isMonotonic": True, "dataPoints": [point(user) for user in users]}
    return {"resourceMetrics": [{"scopeMetrics": [{"metrics": [{"name": name, "sum": data}]}]}]}


def check_label_sets(cluster: Cluster, count: int) -> None:
    def resident_mib() -> int:
        status = Path(f"/proc/{cluster.nodes[1].process.pid}/status").read_text()
        return int(re.findall(r"VmRSS:\s+(\d+)", status)[0]) // 1024

    cluster.run("telemetry configure --period 1m")
    before = resident_mib()
    for first in range(0, count, 1_000):
        assert cluster.post("/v1/metrics", counters(range(first, first + 1_000))) == (200, {})
    wait_for("the exact total", lambda: series(cluster, "new-cart").get("clicks", {}).get("sum") == count)
    print(f"{count} label sets: memory went from {before} to {resident_mib()} MiB")


def check_broken_upload(cluster: Cluster) -> None:
    """A sender that goes away within a batch has not sent one that is too large, which would hold every rollout."""
    host, port = cluster.address.rsplit(":", 1)
    head = f"POST /v1/traces HTTP/1.1\r\nhost: {host}\r\ncontent-type: application/json\r\ncontent-length: 5000\r\n\r\n"
    with socket.create_connection((host, int(port)), timeout=10) as sender:
        sender.sendall(f"{head}{{".encode())
        sender.shutdown(socket.SHUT_WR)
        status = sender.makefile().readline()
    assert " 503 " in status, status


def check_many_log_lines(cluster: Cluster) -> None:
    """A request's log lines count for the flag that its span names later."""
    create_flag(cluster, "chatty")
    now, trace = time.time_ns(), "ab" * 16
    lines = [{"traceId": trace, "timeUnixNano": str(now + n), "body": {"stringValue": "item"}} for n in range(200)]
    assert cluster.post("/v1/logs", {"resourceLogs": [{"scopeLogs": [{"logRecords": lines}]}]}) == (200, {})
    span = {
        "traceId": trace,
        "spanId": "cd" * 8,
        "name": "GET /items",
        "startTimeUnixNano": str(now - 1_000_000),
        "endTimeUnixNano": str(now),
        "attributes": [{"key": "feature_flag.chatty", "value": {"stringValue": "on"}}],
    }
    assert cluster.post("/v1/traces", {"resourceSpans": [{"scopeSpans": [{"spans": [span]}]}]}) == (200, {})
    wait_for("all log lines", lambda: series(cluster, "chatty").get("log.error", {}).get("count") == len(lines))


def check_errors_and_tokens(cluster: Cluster) -> None:
    body = counters(range(1))
    assert cluster.post("/v1/metrics", {"resourceMetrics": 3})[0] == 400
    assert cluster.post("/v1/metrics", body, {"content-type": "text/plain"})[0] == 415
    _, reply = cluster.post("/v1/metrics", body, {"featureops-environment": "typo"})
    assert reply["partialSuccess"] == {"rejectedDataPoints": "1", "errorMessage": "unknown_environment: 1"}

    cluster.create_token("root", "--role admin")
    for path in ("/v1/metrics", "/v1/logs", "/v1/traces", "/api/v1/write"):
        assert cluster.post(path, body)[0] == 401
    tokens = [("--role view", 403), ("--role track --in staging", 403), ("--role track", 200)]
    for number, (options, status) in enumerate(tokens):
        secret = cluster.read(f"token create t{number} {options}")["secret"]
        headers = {"authorization": f"Bearer {secret}", "featureops-environment": "production"}
        assert cluster.post("/v1/metrics", body, headers)[0] == status, options


def check_load_balancer(cluster: Cluster) -> None:
    """A cumulative counter whose exports go to each node in turn counts once, also across leader changes."""
    body, values = counters(range(1), "taps"), itertools.count(1)
    (point,) = body["resourceMetrics"][0]["scopeMetrics"][0]["metrics"][0]["sum"]["dataPoints"]
    point["startTimeUnixNano"] -= 10_000_000_000
    # The first value after each change of leader is only a baseline.
    for leader, expected in ((2, 5), (3, 10), (2, 15)):
        cluster.run(f"cluster transfer-leader {leader}", attempts=10)
        time.sleep(3)
        for node in (1, 2, 3, 1, 2, 3):
            point.update(timeUnixNano=str(time.time_ns()), asInt=str(next(values)))
            assert cluster.nodes[node].post("/v1/metrics", body) == (200, {})
        deadline = time.monotonic() + 60
        while (total := series(cluster, "new-cart").get("taps", {}).get("sum", 0)) < expected:
            assert time.monotonic() < deadline, total
            time.sleep(0.3)
        assert total == expected, total


def main() -> None:
    with ExitStack() as stack:
        cluster = Cluster(stack, 3 if "--cluster" in sys.argv else 1)
        cluster.run("telemetry configure --period 1s")
        create_flag(cluster, "new-cart")
        if "--cluster" in sys.argv:
            check_load_balancer(cluster)
        for protocol, temporality in itertools.product(("grpc", "http"), ("cumulative", "delta")):
            check_sdk(cluster, protocol, temporality)
        print(cluster.run("telemetry show --flag grpc-delta"))
        check_prometheus(cluster, stack)
        check_label_sets(cluster, 100_000 if "--flood" in sys.argv else 1_000)
        check_broken_upload(cluster)
        check_many_log_lines(cluster)
        check_errors_and_tokens(cluster)


if __name__ == "__main__":
    main()
