# shellcheck shell=bash
# What the scripts of this folder share. They source it in the root of the repository.

mkdir -p "${CARGO_TARGET_DIR:-target}"
target=$(cd "${CARGO_TARGET_DIR:-target}" && pwd)
tools="$target/tools"
PATH="$tools/python/bin:$tools/node_modules/.bin:$tools/conda/bin:$PATH"

has() { command -v "$1" > /dev/null; }

# Says that a check is left out, and why. In CI the script fails instead.
skip() {
    if [ -n "${CI:-}" ]; then
        echo "error: CI must not skip this: $*" >&2
        exit 1
    fi
    echo "SKIPPED: $*" >&2
}

# Runs a command, or skips it if its program is missing.
run_or_skip() {
    if has "$1"; then "$@"; else skip "$1 is not installed: see .ci/tools"; fi
}
