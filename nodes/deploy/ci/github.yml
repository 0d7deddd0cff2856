# Copy to .github/workflows/flag-references.yml. The runner needs the featureops binary and a route to the server.
# The secret FEATUREOPS_TOKEN needs only the role scan.
name: Flag references
on:
  push:
    branches: [main]
  # A scan is ignored after 30 days, so a quiet repository uploads weekly.
  schedule:
    - cron: "0 4 * * 0"
permissions:
  contents: read
concurrency: flag-references
jobs:
  upload:
    runs-on: self-hosted
    steps:
      - uses: actions/checkout@v4
      - run: featureops stale scan . --upload
        env:
          FEATUREOPS_SERVER: ${{ vars.FEATUREOPS_SERVER }}
          FEATUREOPS_TOKEN: ${{ secrets.FEATUREOPS_TOKEN }}
