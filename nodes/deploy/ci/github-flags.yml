# Copy to .github/workflows/flags.yml.
#
# Every writer of a repository can read its secrets from a branch. So create the environment `flags`, limit it to main, and store
# FEATUREOPS_EDIT_TOKEN only there. Give it runners of its own: a group `flags-apply` that only this workflow on main may use.
#
# GitHub's Free plan gives private repositories no environments, and only organizations have runner groups. In that case, remove
# `environment` and replace `group` with `labels: self-hosted` below. Every writer can then read the token, so require
# approval for changes in production (docs/guides/changes.md).
#
# Both self-hosted runners need the featureops binary and a route to the server, and the one for plans needs gh.
name: Flags
on:
  pull_request:
    paths: ["flags/**"]
  push:
    branches: [main]
    paths: ["flags/**"]
  # Applies the edits that waited for a rollout or an experiment to end.
  workflow_dispatch:
  # Applies those too, and then looks for changes that were made outside git.
  schedule:
    - cron: "0 5 * * *"
permissions:
  contents: read
env:
  FEATUREOPS_SERVER: ${{ vars.FEATUREOPS_SERVER }}
jobs:
  # A fork gets no secrets and cannot comment, so its files are only linted. FEATUREOPS_IMAGE names your image of featureops.
  lint:
    if: github.event_name == 'pull_request' && github.event.pull_request.head.repo.full_name != github.repository
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - name: Lint
        env:
          IMAGE: ${{ vars.FEATUREOPS_IMAGE }}
        run: docker run --rm --volume "$PWD/flags:/flags:ro" "$IMAGE" flag lint --definitions /flags
  plan:
    if: github.event_name == 'pull_request' && github.event.pull_request.head.repo.full_name == github.repository
    runs-on: self-hosted
    permissions:
      contents: read
      pull-requests: write
    env:
      MARKER: "<!-- featureops plan -->"
    steps:
      - uses: actions/checkout@v4
      - name: Plan
        env:
          FEATUREOPS_TOKEN: ${{ secrets.FEATUREOPS_VIEW_TOKEN }}
        run: |
          failed=0
          environments=(staging production)
          # GitHub refuses a comment of more than 65,536 characters.
          max_bytes=$((60000 / ${#environments[@]}))
          echo "$MARKER" >comment.md
          for environment in "${environments[@]}"; do
            featureops --environment "$environment" plan flags --prune --tripped --allow-changes >plan.txt 2>&1 || failed=1
            # The prefix keeps the flags' text from being read as Markdown, or as a command to the runner.
            sed 's/^/    | /' plan.txt >block.txt
            printf 'Flags in %s\n' "$environment"
            cat block.txt
            printf '\n### Flags in %s\n\n' "$environment" >>comment.md
            if [ "$(wc -c <block.txt)" -le "$max_bytes" ]; then
              cat block.txt
            else
              head -c "$max_bytes" block.txt | sed '$d'
              printf "\n**This plan is cut.** The job's log has all %s lines.\n" "$(wc -l <block.txt)"
            fi >>comment.md
          done
          exit "$failed"
      - name: Comment
        if: ${{ !cancelled() }}
        env:
          GH_TOKEN: ${{ github.token }}
          NUMBER: ${{ github.event.number }}
        run: |
          issues="repos/$GITHUB_REPOSITORY/issues"
          is_ours='.user.login == "github-actions[bot]" and (.body | startswith(env.MARKER))'
          id=$(gh api --paginate "$issues/$NUMBER/comments" --jq ".[] | select($is_ours) | .id" | tail -n 1)
          if [ -n "$id" ]; then
            gh api --method PATCH "$issues/comments/$id" --field body=@comment.md
          else
            gh api "$issues/$NUMBER/comments" --field body=@comment.md
          fi
  apply:
    if: github.event_name != 'pull_request'
    environment: flags
    runs-on:
      group: flags-apply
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
          failed=0
          # The job fails while a merged edit waits for a rollout or an experiment, because users do not have it yet.
          # A conflict in staging must not stop a switch-off in production.
          for environment in staging production; do
            featureops --environment "$environment" apply flags --prune --tripped \
              --reason "Commit $(git rev-parse --short HEAD)" || failed=1
          done
          exit "$failed"
      - name: Check for drift
        if: ${{ !cancelled() && github.event_name == 'schedule' }}
        env:
          FEATUREOPS_TOKEN: ${{ secrets.FEATUREOPS_EDIT_TOKEN }}
        run: |
          failed=0
          for environment in staging production; do
            featureops --environment "$environment" plan flags --tripped --allow-changes --fail-on-drift || failed=1
          done
          exit "$failed"
