"""Everything that `.ci/run` checks, by area. `.ci/install` prepares the folders under `target` that are named here."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


@dataclass(frozen=True)
class Area:
    tests: Sequence[str] = ()
    """Modules or classes of unittest, within `package`. Each of their tests runs in a process of its own."""
    scripts: Mapping[str, str] = field(default_factory=dict)
    """Shell commands by name. They run in the repository's root, and `$PYTHON` is the area's interpreter."""
    package: str = ""
    """The package under `tests` that holds the tests, if it is not named after the area."""
    imports: Sequence[str] = ()
    """The folders of product code on PYTHONPATH, after `tests`."""
    venv: str = "target/clients/venv"
    runs_alone: bool = False
    """Its jobs run before all others, because they keep the cores busy and check deadlines."""


def modules(folder: str, pattern: str = "test_*.py") -> list[str]:
    return sorted(path.stem for path in (ROOT / folder).glob(pattern))


def program(module: str, arguments: str = "") -> str:
    return f'"$PYTHON" -m {module} {arguments}'


NODE_TEST = "node --test --test-reporter=spec"
CONSOLE_TESTS = [
    "everyday",
    "editing",
    "editor",
    "targeting",
    "changes",
    "teams",
    "timeline",
    "results",
    "analytics",
    "campaigns",
    "people",
]
CONSOLE_TESTS += ["flag-page", "first-day", "connect", "environments", "newcomer", "wording"]
GUARDRAIL_SCENARIOS = ["releases", "missing_data", "fast_ramp", "suggestions", "browsers", "browsers_in_experiments"]

AREAS = {
    "rust": Area(scripts={"workspace": program("harness.saved_outputs", "cargo test --workspace --no-fail-fast")}),
    "lint": Area(
        scripts={name: f".ci/lint {name}" for name in ("rust", "python", "types", "typescript", "shell", "workflows")},
    ),
    "api": Area(scripts={"released": ".ci/checks/api"}),
    "docs": Area(scripts={"manual": ".ci/checks/docs"}),
    "pool": Area(tests=["test_pool"]),
    "harness": Area(tests=modules("tests/harness")),
    "files": Area(
        scripts={
            "bandits": program("files.bandit_commands"),
            "detection": program("files.detection_files"),
            "reference": '"$PYTHON" tests/reference/generate.py --check',
        },
    ),
    "ask": Area(
        tests=[
            "test_scenarios",
            "test_meanings",
            "test_models",
            "test_recorded",
            "test_memory",
            "test_search_model",
            "test_prompts",
            "test_proposals",
            "test_imports",
        ],
    ),
    "assistant": Area(
        tests=["test_assistant"],
        scripts={"memory": program("ask.memory")},
        package="ask",
    ),
    "changes": Area(tests=modules("tests/changes")),
    "clients": Area(scripts={"examples": 'python3 tests/clients examples --no-rust --binary "$FEATUREOPS_BIN"'}),
    "connectors": Area(tests=["test_single_node", "test_keys_and_floats", "test_one_event"]),
    "console": Area(scripts={name: f"{NODE_TEST} target/console/out/{name}.test.js" for name in CONSOLE_TESTS}),
    "delivery": Area(scripts={"trips": ".ci/checks/delivery"}, runs_alone=True),
    "demo": Area(scripts={"texts": program("demo.texts")}),
    "deploy": Area(
        tests=[name for name in modules("tests/deploy") if name not in ("test_kubernetes", "test_rendered")],
        scripts={"files": ".ci/deploy"},
    ),
    "guardrails": Area(scripts={name: program("guardrails.evidence", name) for name in GUARDRAIL_SCENARIOS}),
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
            "test_snapshots",
            "test_store",
            "test_store_faults",
            "test_tables.Folder",
            "test_user_export",
            "test_warehouse",
        ],
    ),
    "migration": Area(tests=modules("tests/migration"), venv="target/migration/venv"),
    # The shop's environment has the providers that the guides import.
    "relay": Area(tests=modules("tests/relay"), imports=["nodes/sdk/python"], venv="target/shop"),
    "rollouts": Area(tests=modules("tests/rollouts")),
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
        package="sdk.python",
        venv="target/sdk/venv",
    ),
    "shop": Area(scripts={"smoke": program("shop.scenario", "--smoke")}, venv="target/shop"),
    "telemetry": Area(scripts={"receivers": program("telemetry.receivers"), "webhooks": program("telemetry.webhooks")}),
}

if __name__ == "__main__":
    print(*AREAS, sep="\n")
