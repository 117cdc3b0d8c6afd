# Builds the packages on Linux, and tests them on a real Windows: docs/how-to/install-on-windows.md.
name: Windows

on:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container: rust:1-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install the tools
        run: |
          git config --global --add safe.directory "$PWD"
          apt-get update
          apt-get install -y --no-install-recommends g++-mingw-w64-x86-64 gcc-mingw-w64-x86-64 msitools nasm python3 wixl zip
      - run: node/packaging/build --target x86_64-pc-windows-gnu
      - run: tests/windows/prepare
      - uses: actions/upload-artifact@v4
        with:
          name: windows-test
          path: target/windows-test
          if-no-files-found: error

  test:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        include:
          - system: windows-2022
            defender: false
          - system: windows-2025
            defender: true
    runs-on: ${{ matrix.system }}
    timeout-minutes: 120
    defaults:
      run:
        # Windows PowerShell 5.1, which every Windows has.
        shell: powershell
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: windows-test
          path: target/windows-test
      - name: Switch the virus scanner on, which the image has switched off
        if: matrix.defender
        run: |
          (Get-MpPreference).ExclusionPath | Where-Object { $_ } | ForEach-Object { Remove-MpPreference -ExclusionPath $_ }
          Set-MpPreference -DisableRealtimeMonitoring $false
          Get-MpComputerStatus
      # The step ends before the job does, so that the logs are kept.
      - run: .\tests\windows\on-windows.ps1 -Kills 50
        if: ${{ !cancelled() }}
        timeout-minutes: 100
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: logs-${{ matrix.system }}
          path: target/windows-logs
