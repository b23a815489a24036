name: Set up the runner
description: Installs the required toolchains and prepares Linux runners for the tests.

runs:
  using: composite
  steps:
    - name: Install Rust
      shell: bash
      run: |
        rustup toolchain install 1.100 --profile minimal --component rustfmt,clippy --no-self-update
        rustup default 1.100
    - name: Install Python
      if: runner.os == 'Linux'
      uses: actions/setup-python@v5
      with:
        python-version-file: .python-version
    # Some tests mount file systems in a user namespace, which Ubuntu restricts by default.
    - name: Allow unprivileged user namespaces
      if: runner.os == 'Linux'
      shell: bash
      run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
