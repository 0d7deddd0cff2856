#!/usr/bin/env bash
# Usage: tests/fuzz/run.sh [SECONDS [TARGET...]]. Runs libFuzzer on the stable compiler, one target on each core.
# The default is 60 seconds for each target of a hand-written parser. README.md lists all targets.
set -euo pipefail
cd "$(dirname "$0")/../.."

parsers=(otlp remote_write values requests rule_syntax data_file flag_file question_and_code)
export seconds=${1:-60}
targets=("${@:2}")
[ ${#targets[@]} -gt 0 ] || targets=("${parsers[@]}")

# Coverage of these crates guides the fuzzer. The second group is beneath most others, so it is rebuilt only when needed.
crates=(api coderefs connectors datafile evaluation flagfile language serving telemetry text values)
for target in "${targets[@]}"; do
  if [[ " ${parsers[*]} " != *" $target "* ]]; then
    crates+=(cluster core history state)
    break
  fi
done

# With the binary's package selected, every library gets the features of `cargo build`, and is not compiled again.
options=(--package featureops --package featureops-fuzz --features featureops-fuzz/libfuzzer)
for crate in "${crates[@]}"; do
  # Cargo does not see the flags that .cargo/rustc adds. No other build has two units, which keeps the artifacts apart.
  options+=(--config "profile.dev.package.featureops-$crate.codegen-units=2")
  options+=(--config "profile.dev.package.featureops-$crate.opt-level=1")
done
FUZZED_CRATES=${crates[*]/#/featureops_} cargo build --locked --keep-going --target-dir target/fuzz "${options[@]}" "${targets[@]/#/--bin=}"

python3 tests/fuzz/seeds.py target/fuzz/runs

# Usage: fuzz TARGET. A finding stays in target/fuzz/runs/TARGET, beside the corpus with which the next run begins.
fuzz() {
  local folder=target/fuzz/runs/$1 seeds=tests/fuzz/seeds/$1
  mkdir -p "$folder"/{corpus,seeds}
  local corpora=("$folder/corpus" "$folder/seeds")
  [ "$1" != log_entry ] || seeds=proto/golden
  [ ! -d "$seeds" ] || corpora+=("$seeds")

  if "target/fuzz/debug/$1" "${corpora[@]}" -artifact_prefix="$folder/" -max_total_time="$seconds" -timeout=30 \
    -max_len=65536 -rss_limit_mb=2048 >"$folder/log" 2>&1; then
    echo "passed $1: $(grep DONE "$folder/log")"
  else
    printf 'FAILED %s (see %s/log)\n%s\n' "$1" "$folder" "$(tail -n 40 "$folder/log" | cut -c 1-400)"
    return 1
  fi
}
export -f fuzz

# shellcheck disable=SC2016
printf '%s\n' "${targets[@]}" | xargs -n 1 -P "$(nproc)" bash -c 'fuzz "$0"'
