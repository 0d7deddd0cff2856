# Copy to .github/workflows/flags.yml. The runner needs the featureops binary, gh, and a route to the server.
name: Flags
on:
  pull_request:
    paths: ["flags/**"]
  push:
    branches: [main]
    paths: ["flags/**"]
permissions:
  contents: read
env:
  FEATUREOPS_SERVER: ${{ vars.FEATUREOPS_SERVER }}
jobs:
  plan:
    if: github.event_name == 'pull_request'
    runs-on: self-hosted
    permissions:
      contents: read
      pull-requests: write
    steps:
      - uses: actions/checkout@v4
      - name: Plan
        env:
          FEATUREOPS_TOKEN: ${{ secrets.FEATUREOPS_VIEW_TOKEN }}
        run: |
          failed=0
          for environment in staging production; do
            status=0
            featureops --environment "$environment" plan flags >plan.txt 2>&1 || status=$?
            # 4 means that there is something to apply.
            [ "$status" = 0 ] || [ "$status" = 4 ] || failed=1
            # An indented block keeps the flags' text from being read as Markdown.
            printf '### Flags in %s\n\n%s\n\n' "$environment" "$(head -c 30000 plan.txt | sed 's/^/    /')"
          done >comment.md
          exit "$failed"
      - name: Comment
        if: ${{ !cancelled() }}
        env:
          GH_TOKEN: ${{ github.token }}
          NUMBER: ${{ github.event.number }}
        run: gh pr comment "$NUMBER" --body-file comment.md --edit-last --create-if-none
  apply:
    if: github.event_name == 'push'
    runs-on: self-hosted
    concurrency: flags-apply
    steps:
      # The branch and not the commit, so that a repeated or late job applies no older files.
      - uses: actions/checkout@v4
        with:
          ref: main
      - name: Apply
        env:
          # With the role edit, and also operate if the files have guardrails.
          FEATUREOPS_TOKEN: ${{ secrets.FEATUREOPS_EDIT_TOKEN }}
        run: |
          for environment in staging production; do
            featureops --environment "$environment" apply flags --reason "Commit $(git rev-parse --short HEAD)"
          done
