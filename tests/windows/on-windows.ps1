<#
Shows on a real Windows what Wine cannot. For a machine that you can spare, in a PowerShell of an administrator:

    powershell -ExecutionPolicy Bypass -File tests\windows\on-windows.ps1 [-Packages target\packages] [-Kills 1000]

PACKAGES is a directory with the installer and the zip. Updraft must not be installed yet. Each line that begins with `ok`
names something that was seen here:

 1. `current` is a junction, and leads to a whole release after each kill
 2. a release is installed while a program of the one before still runs, which keeps its files; both share a directory
 3. a release that is not healthy gives way to the one before
 4. the installer makes a service with one command; it runs, and starts with Windows
 5. no other user can write where the service keeps its data, its software and itself
 6. the firewall is open for port 4880 in private and domain networks
 7. the event log has the messages of the service, as text
 8. the service reads changed settings, and Windows starts it again after a crash
 9. the service updates itself, and goes back if the next version does not start
10. what is removed is gone, but for the data

By hand: a power cut while it installs, a virus scanner other than Defender, sleep, and two machines that connect by QUIC
(`updraft peers`).
#>
param([string] $Packages = 'target\packages', [int] $Kills = 1000)
$ErrorActionPreference = 'Stop'

$place = 'C:\updraft-test'
$itself = "$env:ProgramFiles\Updraft"
$data = "$env:ProgramData\Updraft"
foreach ($path in $place, $itself, $data) { if (Test-Path $path) { throw "$path is in the way: remove it first" } }
$installer = (Get-Item "$Packages\updraft-*-x64.msi").FullName
New-Item $place -ItemType Directory | Out-Null
# All users may change what is made in C:\, and there a node with the rights of an administrator writes nothing.
icacls $place /inheritance:r /grant '*S-1-5-18:(OI)(CI)F' '*S-1-5-32-544:(OI)(CI)F' '*S-1-5-32-545:(OI)(CI)RX' | Out-Null
Expand-Archive (Get-Item "$Packages\updraft-*_windows-x86_64.zip").FullName $place
$program = "$place\Updraft\updraft.exe"

function Ok([string] $what) { Write-Host "ok: $what" }

# Waits up to five minutes until something is so.
function Wait-Until([string] $what, [scriptblock] $holds) {
    $end = (Get-Date).AddMinutes(5)
    while (-not (& $holds)) {
        if ((Get-Date) -gt $end) { throw "this does not come true: $what" }
        Start-Sleep -Milliseconds 200
    }
    Ok $what
}

function Invoke-Seed { & $program --data-dir "$place\seed" @args; if ($LASTEXITCODE) { throw "updraft $args failed" } }

function Start-Node([string] $name, [string[]] $arguments) {
    $arguments = @('--data-dir', "$place\$name") + $arguments
    Start-Process $program $arguments -PassThru -WindowStyle Hidden -RedirectStandardError "$place\$name-$(Get-Random).log"
}

# Publishes a directory in which two large files are equal. Half a release would be seen.
function Publish-App([string] $version, [int] $health = 0) {
    $tree = "$place\tree"
    if (Test-Path $tree) { Remove-Item $tree -Recurse }
    New-Item "$tree\deep", "$tree\data" -ItemType Directory | Out-Null
    Set-Content "$tree\data\settings" $version
    foreach ($file in 'first', 'deep\last') { Set-Content "$tree\$file" (@($version) * 50000) }
    Copy-Item "$env:SystemRoot\System32\PING.EXE" "$tree\program.exe"
    Set-Content "$tree\start.cmd" '@echo started'
    Set-Content "$tree\check.cmd" "@exit $health"
    Invoke-Seed publish $tree --product app --version $version --platform windows-x86_64 --yes | Out-Null
}

# The version that `current` leads to.
function Get-Whole {
    $tree = @((Get-Item "$place\app\current").Target)[0]
    $hashes = @('first', 'deep\last' | ForEach-Object { (Get-FileHash "$tree\$_").Hash } | Select-Object -Unique)
    $version = Get-Content "$tree\first" -TotalCount 1
    $length = 50000 * ($version.Length + 2)
    if ($hashes.Count -ne 1 -or (Get-Item "$tree\first").Length -ne $length) { throw "$tree is not whole" }
    $version
}

# Whether a node has installed a version.
function Test-Installed([string] $with, [string] $version, [string[]] $where = @()) {
    "$(& $with @where status --json)".Contains("""installed"":""$version""")
}

Invoke-Seed init --product app | Out-Null
Start-Node 'seed' @('seed', '--listen', '/ip4/127.0.0.1/tcp/0', '--http', 'off') | Out-Null
try {
    Wait-Until 'a seed runs' { (Get-Content "$place\seed-*.log") -match 'is up' }
    $ticket = Invoke-Seed ticket
    Set-Content "$place\ticket" $ticket
    New-Item "$place\peer" -ItemType Directory | Out-Null
    [IO.File]::WriteAllText("$place\peer\updraft.toml", @"
ticket = "$ticket"
listen = ["/ip4/127.0.0.1/tcp/0"]

[[subscriptions]]
product = "app"
directory = '$place\app'
shared = ["data/"]
activate = ["./start.cmd"]
health = { command = ["./check.cmd"], interval = "100ms", probation = "1s" }
"@)
    $own = '--data-dir', "$place\peer"

    Publish-App 1.0.0
    $peer = Start-Node 'peer' @('peer')
    Wait-Until 'a release is installed' { Test-Installed $program 1.0.0 $own }
    if ((Get-Item "$place\app\current").LinkType -ne 'Junction') { throw '`current` is no junction' }
    Ok '`current` is a junction'

    $running = Start-Process "$place\app\current\program.exe" '-t', '127.0.0.1' -PassThru -WindowStyle Hidden
    Publish-App 1.1.0
    Wait-Until 'the next one is installed while a program of the first runs' { Test-Installed $program 1.1.0 $own }

    Publish-App 1.2.0 3
    Wait-Until 'a release that is not healthy gives way' {
        (Get-Content "$place\peer-*.log") -match 'rolled back from 1\.2\.0 to 1\.1\.0'
    }
    if ((Get-Whole) -ne '1.1.0') { throw 'the release before is not back' }

    foreach ($number in 1..$Kills) {
        Publish-App "2.$number.0"
        Start-Sleep -Milliseconds (Get-Random 1000)
        Stop-Process $peer -Force
        Get-Whole | Out-Null
        $peer = Start-Node 'peer' @('peer')
    }
    Wait-Until "a release is whole after each of $Kills kills" { Test-Installed $program "2.$Kills.0" $own }
    Stop-Process $peer -Force
    if ($running.HasExited -or -not (Test-Path "$place\app\releases\1.0.0-*\program.exe")) {
        throw 'the program of the first release has ended, or its files are gone'
    }
    Stop-Process $running -Force
    Ok 'a release stays while a program of it runs'
    if ((Get-Content "$place\app\current\data\settings") -ne '1.0.0') { throw 'a shared directory was replaced' }
    Ok 'releases share a directory'

    $options = "OPTIONS=""--subscribe app=$place\service --listen /ip4/127.0.0.1/tcp/0"""
    $result = Start-Process msiexec '/i', """$installer""", '/qn', "TICKET=$place\ticket", $options -PassThru -Wait
    if ($result.ExitCode) { throw "msiexec ended with $($result.ExitCode)" }
    Wait-Until 'the installer makes a service that installs releases' {
        Test-Installed "$itself\updraft.exe" "2.$Kills.0"
    }
    $service = Get-Service Updraft
    if ($service.Status -ne 'Running' -or $service.StartType -ne 'Automatic') { throw "the service is $service" }
    Ok 'the service starts with Windows'

    # The system, administrators, owners, and the installer of Windows.
    $trusted = '^S-1-5-18$|^S-1-5-32-544$|^S-1-3-|^S-1-5-80-'
    $change = [Security.AccessControl.FileSystemRights] 'Write, Delete, DeleteSubdirectoriesAndFiles, ChangePermissions, TakeOwnership'
    foreach ($path in $data, "$place\service", $itself) {
        $rules = (Get-Acl $path).GetAccessRules($true, $true, [Security.Principal.SecurityIdentifier])
        $others = $rules | Where-Object {
            $_.AccessControlType -eq 'Allow' -and $_.IdentityReference.Value -notmatch $trusted -and
            ($_.FileSystemRights -band $change)
        }
        if ($others) { throw "others can write in ${path}: $($others.IdentityReference)" }
    }
    Ok 'no other user can write in the directories of the service'

    $rules = @(Get-NetFirewallRule -DisplayName Updraft)
    $ports = $rules | Get-NetFirewallPortFilter | Where-Object LocalPort -eq 4880
    if (@($ports).Count -ne 2 -or "$($rules.Profile)" -match 'Public|Any') { throw 'the firewall has other rules' }
    Ok 'the firewall is open for port 4880, but not in public networks'

    sc.exe control Updraft paramchange | Out-Null
    Wait-Until 'the service reads its settings again, and the event log says so' {
        (Get-WinEvent -ProviderName Updraft -MaxEvents 100).Message -match 'configuration read again'
    }

    $process = (Get-CimInstance Win32_Service -Filter "Name='Updraft'").ProcessId
    Stop-Process -Id $process -Force
    Wait-Until 'Windows starts the service again after a crash' {
        (Get-CimInstance Win32_Service -Filter "Name='Updraft'").ProcessId -notin 0, $process
    }

    # Publishes a program as a version of Updraft. Nothing reads what comes after its end.
    function Publish-Itself([string] $version, [string] $file) {
        $tree = "$place\itself"
        if (Test-Path $tree) { Remove-Item $tree -Recurse }
        New-Item $tree -ItemType Directory | Out-Null
        Copy-Item $file "$tree\updraft.exe"
        [IO.File]::AppendAllText("$tree\updraft.exe", $version)
        Invoke-Seed publish $tree --product updraft --version $version --platform windows-x86_64 --yes | Out-Null
    }
    function Get-Starts { "$(Get-Content "$itself\updates\launch.json" -ErrorAction Ignore)" }
    Publish-Itself 99.0.0 $program
    Wait-Until 'the service updates itself' { (Get-Starts) -match '"good":"99\.0\.0-' }
    Publish-Itself 99.1.0 "$place\ticket"
    Wait-Until 'it goes back from a version that does not start' {
        (Get-Starts) -match '^\{"release":"99\.0\.0-.*"failure":\{"release":"99\.1\.0-'
    }

    $result = Start-Process msiexec '/x', """$installer""", '/qn' -PassThru -Wait
    if ($result.ExitCode) { throw "msiexec ended with $($result.ExitCode)" }
    $path = [Environment]::GetEnvironmentVariable('Path', 'Machine')
    $left = @(Get-Service Updraft -ErrorAction Ignore) + @(Get-NetFirewallRule -DisplayName Updraft -ErrorAction Ignore)
    if ($left -or $path -match 'Updraft' -or (Test-Path $itself)) { throw "something is left: $left" }
    if (-not (Test-Path "$data\node.key")) { throw 'its key is gone' }
    Ok 'it is removed, but for its data'
}
finally {
    Get-Process updraft -ErrorAction Ignore | Where-Object { $_.Path -like "$place\*" } | Stop-Process -Force
}
Write-Host "all passed; these can go: $place and $data"
