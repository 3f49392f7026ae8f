"""The saved benchmark results match the benchmarks' code, and the targets detect a miss."""

import json
import re
from dataclasses import asdict, replace
from importlib import import_module
from pathlib import Path

import pytest
from pydantic import TypeAdapter

from dev.bench import record, stuck_rollout, summary
from dev.bench.table import Row, report


@pytest.fixture(scope="module")
def saved() -> dict[str, summary.Result]:
    return summary.load_all()


@pytest.mark.parametrize("path", sorted(record.RESULTS.iterdir()), ids=lambda path: path.name)
def test_saved_result_matches_its_benchmark_schema(path: Path) -> None:
    benchmark, result = import_module(f"dev.bench.{path.stem}"), json.loads(path.read_text())
    samples = TypeAdapter(list[benchmark.Sample]).validate_python(result["samples"])
    assert [asdict(sample) for sample in samples] == result["samples"]
    assert {"date", "release", "revision"} <= result.keys()
    assert benchmark.rows(samples)


def test_pages_show_the_saved_results(saved: dict[str, summary.Result]) -> None:
    for path, tables in summary.tables(saved).items():
        page = path.read_text()
        assert summary.with_tables(page, tables) == page, "run `python -m dev.bench.summary`"


@pytest.mark.parametrize(("release", "is_shown"), [(record.CURRENT_RELEASE, True), ("0.1.0", False)])
def test_record_shows_only_measurements_of_its_release(
    saved: dict[str, summary.Result], release: str, *, is_shown: bool
) -> None:
    results = {name: replace(result, release=release, rows=dict(result.rows)) for name, result in saved.items()}
    results["up"].rows["too slow"] = Row("too slow", "s", [2], at_most=1)
    text = summary.tables(results)[summary.RECORD]["benchmarks"]
    for expected in ("[`backup`]", "| Back up", "| create", "| too slow", "#"):
        assert (expected in text) == is_shown, expected


def test_record_has_no_heading_for_a_table_without_rows(saved: dict[str, summary.Result]) -> None:
    results = {name: replace(result, release="0.1.0") for name, result in saved.items()}
    rows = {"in time": Row("in time", "s", [1], at_most=2)}
    results["stuck_rollout"] = replace(saved["stuck_rollout"], release=record.CURRENT_RELEASE, rows=rows)
    text = summary.tables(results)[summary.RECORD]["benchmarks"]
    assert re.findall("(?m)^#.*", text) == ["## Benchmarks"]


@pytest.mark.parametrize("path", sorted(summary.RECORD.parent.glob("*.md")), ids=lambda path: path.name)
def test_record_has_no_empty_section(path: Path) -> None:
    sections = re.split("(?m)^##+ ", re.sub("<!--.*?-->", "", path.read_text()))[1:]
    assert [section for section in sections if len(section.strip().splitlines()) < 2] == []


def test_chart_shows_the_saved_results(saved: dict[str, summary.Result]) -> None:
    """Only the labels are compared, because the coordinates depend on the installed fonts."""
    labels = set(re.findall(r">([^<]*)</text>", summary.CHART.read_text()))
    expected = {text for operation, _, label in summary.bars(saved) for text in (operation, label)}
    assert expected <= labels, "run `python -m dev.bench.summary`"


@pytest.mark.parametrize(("slowest_s", "exit_code"), [(60, 0), (61, 1)])
def test_stuck_rollout_repair_over_60_s_misses_target(slowest_s: int, exit_code: int) -> None:
    samples = [stuck_rollout.Sample(seconds, 0, core_ms=45) for seconds in (1, 1, slowest_s)]
    assert report(stuck_rollout.rows(samples)) == exit_code


@pytest.mark.parametrize(("ours_s", "exit_code"), [(11, 0), (11.5, 1)])
def test_allowance_is_added_to_the_baseline(ours_s: float, exit_code: int) -> None:
    assert report([Row("preview", "s", [ours_s], [10], max_extra=1)]) == exit_code
