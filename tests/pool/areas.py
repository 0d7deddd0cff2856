"""Everything that `.ci/run` checks, by area. `.ci/install` prepares the folders under `target` that are named here."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


@dataclass(frozen=True)
class Area:
    tests: Sequence[str] = ()
    """Modules or classes of unittest. Each of their tests runs in a process of its own."""
    scripts: Mapping[str, str] = field(default_factory=dict)
    """Shell commands by name. They run in the repository's root, and `$PYTHON` is the area's interpreter."""
    imports: Sequence[str] = ()
    """The folders on PYTHONPATH, before `tests/e2e`."""
    venv: str = "target/clients/venv"


def modules(folder: str, pattern: str = "test_*.py") -> list[str]:
    return sorted(path.stem for path in (ROOT / folder).glob(pattern))


def end_to_end(script: str, arguments: str = "") -> str:
    return f'"$PYTHON" tests/e2e/{script}.py "$FEATUREOPS_BIN" {arguments}'


NODE_TEST = "node --test --test-reporter=spec"
CONSOLE_TESTS = ["everyday", "editing", "targeting", "changes", "teams", "timeline", "results", "analytics"]
GUARDRAIL_SCENARIOS = ["releases", "missing_data", "fast_ramp", "suggestions", "browsers", "browsers_in_experiments"]

AREAS = {
    "rust": Area(scripts={"workspace": "cargo test --workspace --no-fail-fast"}),
    "lint": Area(
        scripts={name: f".ci/lint {name}" for name in ("rust", "python", "types", "typescript", "shell", "workflows")},
    ),
    "api": Area(scripts={"released": ".ci/checks/api"}),
    "docs": Area(scripts={"manual": ".ci/checks/docs"}),
    "pool": Area(tests=["test_pool"], imports=["tests/pool"]),
    "files": Area(
        scripts={
            "bandits": end_to_end("bandit_commands"),
            "detection": '"$PYTHON" tests/e2e/detection_files.py',
            "reference": '"$PYTHON" tests/reference/generate.py --check',
        },
    ),
    "ask": Area(
        tests=["test_scenarios", "test_models", "test_recorded", "test_memory", "test_search_model", "test_prompts"],
        imports=["tests/ask"],
    ),
    "assistant": Area(
        tests=["test_assistant"],
        scripts={"memory": end_to_end("memory")},
        imports=["tests/connectors", "tests/assistant"],
    ),
    "changes": Area(tests=modules("tests/changes"), imports=["tests/changes"]),
    "clients": Area(scripts={"examples": 'python3 tests/clients examples --no-rust --binary "$FEATUREOPS_BIN"'}),
    "connectors": Area(
        tests=["test_single_node", "test_keys_and_floats", "test_one_event"], imports=["tests/connectors"]
    ),
    "console": Area(scripts={name: f"{NODE_TEST} target/console/out/{name}.test.js" for name in CONSOLE_TESTS}),
    "delivery": Area(scripts={"trips": ".ci/checks/delivery"}),
    "demo": Area(scripts={"texts": end_to_end("texts")}),
    "deploy": Area(
        tests=["test_anonymous", "test_audit", "test_connections", "test_operations", "test_proxy", "test_tokens"],
        scripts={"files": ".ci/deploy"},
        imports=["tests/deploy", "tests/history", "tests/relay"],
    ),
    "guardrails": Area(scripts={name: end_to_end("guardrail_evidence", name) for name in GUARDRAIL_SCENARIOS}),
    "history": Area(
        tests=[
            "test_advice",
            "test_after_stop",
            "test_growth",
            "test_identity",
            "test_loads",
            "test_queries",
            "test_results",
            "test_sequences.Folder",
            "test_store",
            "test_tables.Folder",
            "test_warehouse",
        ],
        imports=["tests/history"],
    ),
    "migration": Area(
        tests=modules("tests/migration"), imports=["tests/migration", "tests/changes"], venv="target/migration/venv"
    ),
    # The shop's environment has the providers that the guides import.
    "relay": Area(tests=modules("tests/relay"), imports=["tests/relay", "nodes/sdk/python"], venv="target/shop"),
    "rollouts": Area(tests=modules("tests/rollouts"), imports=["tests/rollouts", "tests/changes"]),
    "sdk": Area(
        tests=[*modules("tests/sdk/python"), "agreement", "outage_agreement"],
        scripts={
            **{
                name: f"cd target/sdk && {NODE_TEST} typescript/{name}.js"
                for name in modules("tests/sdk/typescript", "*.test.ts")
            },
            "next": f"{NODE_TEST} target/sdk/typescript/next.js",
            "counts": 'cd target/sdk && node run.mjs "$FEATUREOPS_BIN" "${SDK_NODES:-1}" "$PYTHON"',
        },
        imports=["tests/sdk/python"],
        venv="target/sdk/venv",
    ),
    "shop": Area(scripts={"smoke": '"$PYTHON" tests/shop/scenario.py "$FEATUREOPS_BIN" --smoke'}, venv="target/shop"),
    "telemetry": Area(scripts={"receivers": end_to_end("telemetry"), "webhooks": end_to_end("webhooks")}),
}

if __name__ == "__main__":
    print(*AREAS, sep="\n")
