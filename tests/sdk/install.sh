#!/usr/bin/env bash
# Installs the committed SDKs as a user would, outside the checkout: pip from a git URL, and npm from a fresh checkout.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# pip clones partially, and from a shallow repository git then fetches without end. This one has a whole history.
mkdir "$work/source" "$work/app"
git archive HEAD nodes/sdk | tar -x -C "$work/source"
cd "$work/source"
git init --quiet
git add .
git -c user.name=test -c user.email=test@example.com commit --quiet --message SDKs

cd "$work/app"
"$FEATUREOPS_PYTHON" -m venv venv
venv/bin/python -m pip --quiet --disable-pip-version-check \
  install "featureops @ git+file://localhost$work/source#subdirectory=nodes/sdk/python"
venv/bin/python -c 'import featureops; featureops.FeatureOpsProvider(in_process=True)'

# The guide's command, in a project that installs no development tools.
echo '{}' >package.json
export NODE_ENV=production
npm install --silent --no-audit "$(npm pack --silent ../source/nodes/sdk/typescript)"
rm -rf ../source
node -e 'require("featureops/node"); import("featureops/web").then((web) => web.bootstrapClient({ context: {} }))'
echo "both packages install and load"
