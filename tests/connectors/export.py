"""Reads the warehouse export with DuckDB."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import duckdb

from connectors.servers import Sandbox
from harness import ROOT

SETTINGS: dict[str, object] = {
    "warehouse.url": "export",
    "warehouse.interval_seconds": 1,
}


def query(sandbox: Sandbox, sql: str) -> list[tuple[Any, ...]]:
    with duckdb.connect(config={"autoinstall_known_extensions": False, "threads": 1}) as database:
        try:
            return database.execute(sql.replace("'export/", f"'{sandbox.folder}/export/")).fetchall()
        except duckdb.IOException as error:
            raise FileNotFoundError(error) from error


def select(sandbox: Sandbox, columns: str, table: str) -> list[tuple[Any, ...]]:
    return query(sandbox, f"select {columns} from 'export/{table}/*/*.parquet' order by all")


def documented_totals(sandbox: Sandbox) -> list[tuple[Any, ...]]:
    return query(
        sandbox,
        re.findall(
            r"```sql(.*?)```",
            (ROOT / "docs/reference/connectors.md").read_text(),
            re.DOTALL,
        )[0],
    )


@contextmanager
def outage(sandbox: Sandbox) -> Iterator[None]:
    """Blocks only the outcomes, so that a batch fails after its exposures were written."""
    table, saved = sandbox.folder / "export/outcomes", sandbox.folder / "saved"
    table.mkdir(parents=True, exist_ok=True)
    table.rename(saved)
    table.touch()
    yield
    link = sandbox.folder / "link"
    link.symlink_to(saved)
    link.replace(table)
