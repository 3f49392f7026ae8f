#!/usr/bin/env bash
# Runs `make test-<part>` for each argument, also after one has failed, and appends the outcome to tests/.results/runs.tsv:
# revision, part, `passed` or `failed`, seconds, and the time at which it ended. Exits with 1 if a part failed.
# With RESUME=1, a part is not run again if its latest run on this revision passed.
set -euo pipefail
runs=tests/.results/runs.tsv
mkdir -p "${runs%/*}"
touch "$runs"

# Prints the commit, or `none` if a result would not describe it: files have changed, or the tests may be filtered.
revision() {
  local changes
  if changes=$(git status --porcelain 2>/dev/null) && [[ -z $changes${PYTEST_ADDOPTS:-}${TEST_VALKEY_VERSIONS:-}${TEST_UPGRADE_FROM:-} ]]; then
    git rev-parse HEAD
  else
    echo none
  fi
}

status=0
summary=()
for part; do
  tested=$(revision)
  run=$(awk -v revision="$tested" -v part="$part" '$1 == revision && $2 == part {run = $0} END {print run}' "$runs")
  if [[ ${RESUME:-} != 1 || $tested == none || $run != *$'\tpassed\t'* ]]; then
    SECONDS=0
    result=passed
    make "test-$part" || { result=failed; status=1; }
    [[ $(revision) == "$tested" ]] || tested=none
    printf -v run '%s\t%s\t%s\t%d\t%s' "$tested" "$part" "$result" "$SECONDS" "$(date -u +%FT%TZ)"
    echo "$run" >> "$runs"
  fi
  summary+=("$run")
done
printf '%s\n' "${summary[@]}" | awk '
  {printf "%-16s %s %6.1f min  revision %.8s\n", $2, $3, $4 / 60, $1; total += $4}
  END {printf "%-23s %6.1f min\n", "total", total / 60}'
exit "$status"
