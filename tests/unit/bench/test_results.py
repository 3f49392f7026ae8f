"""The saved benchmark results match the benchmarks' code, and the targets detect a miss."""

import json
import re
from dataclasses import asdict, replace
from importlib import import_module
from pathlib import Path

import pytest
from pydantic import TypeAdapter

from dev.bench import headroom, record, summary
from dev.bench.table import Row, report


@pytest.fixture(scope="module")
def saved() -> dict[str, summary.Result]:
    return summary.load_all()


@pytest.mark.parametrize("path", sorted(record.RESULTS.rglob("*.json")), ids=lambda path: path.name)
def test_saved_result_matches_its_benchmark_schema(path: Path) -> None:
    benchmark, result = import_module(f"dev.bench.{path.stem}"), json.loads(path.read_text())
    samples = TypeAdapter(list[benchmark.Sample]).validate_python(result["samples"])
    assert [asdict(sample) for sample in samples] == result["samples"]
    assert {"date", "release", "revision"} <= result.keys()
    assert benchmark.rows(samples)


def test_pages_show_the_saved_results(saved: dict[str, summary.Result]) -> None:
    page = summary.PAGE.read_text()
    assert summary.with_tables(page, summary.tables(saved)) == page, "run `python -m dev.bench.summary`"


def test_chart_shows_the_saved_results(saved: dict[str, summary.Result]) -> None:
    """Only the labels are compared, because the coordinates depend on the installed fonts."""
    labels = set(re.findall(r">([^<]*)</text>", summary.CHART.read_text()))
    expected = {text for operation, _, label in summary.bars(saved) for text in (operation, label)}
    assert expected <= labels, "run `python -m dev.bench.summary`"


@pytest.mark.parametrize(("slowest_s", "exit_code"), [(60, 0), (61, 1)])
def test_one_slow_run_misses_a_target_for_every_run(slowest_s: int, exit_code: int) -> None:
    assert report([Row("repair", "s", [1, 1, slowest_s], at_most=60, every_run=True)]) == exit_code


@pytest.mark.parametrize(("release", "cases"), [(record.CURRENT_RELEASE, ["old", "new"]), ("0.1.0", ["new"])])
def test_partial_run_does_not_save_older_samples_as_new(
    saved: dict[str, summary.Result], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, release: str, cases: list[str]
) -> None:
    old, new = (replace(saved["headroom"].samples[0], case=case) for case in ("old", "new"))
    path = tmp_path / "headroom.json"
    path.write_text(json.dumps({"release": release, "samples": [asdict(old)]}))
    monkeypatch.setattr(headroom, "RESULTS", tmp_path)
    monkeypatch.setattr(record, "RESULTS", tmp_path)
    headroom.save_with_other_cases([new])
    assert [sample["case"] for sample in json.loads(path.read_text())["samples"]] == cases


@pytest.mark.parametrize(("ours_s", "exit_code"), [(11, 0), (11.5, 1)])
def test_allowance_is_added_to_the_baseline(ours_s: float, exit_code: int) -> None:
    assert report([Row("preview", "s", [ours_s], [10], max_extra=1)]) == exit_code
