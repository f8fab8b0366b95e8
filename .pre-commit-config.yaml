# The checks that take seconds. They are local hooks, so they use the locked versions that .ci/run uses.
repos:
  - repo: local
    hooks:
      - id: ruff-check
        name: ruff check
        language: system
        entry: &ruff sh -c 'needs=test; . "$0"; exec "$python" -m ruff "$@"' bin/environment.sh
        args: [check, --fix]
        types: [python]
        require_serial: true
      - id: ruff-format
        name: ruff format
        language: system
        entry: *ruff
        args: [format]
        types: [python]
        require_serial: true
      - id: lint-js
        name: ESLint and tsc
        language: system
        entry: bin/lint-js
        types: [javascript]
        pass_filenames: false
