#!/usr/bin/env bash
# Lints and type-checks the browser tests and the console's script, and compiles them to target/console/out.
set -euo pipefail
cd "$(dirname "$0")/../.."
mkdir -p target/console
cp tests/console/*.{ts,json} nodes/console/assets/console.js target/console
(cd target/console && npm install --silent --no-audit --no-package-lock --prefer-offline && node_modules/.bin/tsc)
target/console/node_modules/.bin/oxlint --deny-warnings tests/console nodes/console/assets/console.js
cmp {nodes/console/assets/uplot,target/console/node_modules/uplot/dist}/uPlot.iife.min.js
