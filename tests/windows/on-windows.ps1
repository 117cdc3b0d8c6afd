<#
Shows on a real Windows what Wine cannot. `prepare` makes its programs. For a machine that you can spare, in a PowerShell of
an administrator:

    powershell -ExecutionPolicy Bypass -File tests\windows\on-windows.ps1 [-Programs target\windows-test] [-Kills 1000]

Updraft must not be installed yet. The script makes an ordinary user, and removes it again. It has three parts:

    releases.ps1   a peer in a terminal: junctions, shared files, rollbacks, kills
    attacks.ps1    the ordinary user tries to become the system, to read secrets and to stop updates
    service.ps1    the commands of the page, the installer, the service and the firewall

A section that fails does not end the run. All logs are in target\windows-logs.

By hand, on Windows 11: a power cut while it installs, sleep, Smart App Control, a metered network, and two machines that
connect in a public network, also by QUIC (`updraft peers`).
#>
param([string] $Programs = 'target\windows-test', [string] $Logs = 'target\windows-logs', [int] $Kills = 1000)
$ErrorActionPreference = 'Stop'

$place = 'C:\updraft-test'
$apps = 'C:\Apps'
$itself = "$env:ProgramFiles\Updraft"
$data = "$env:ProgramData\Updraft"
foreach ($path in $place, $apps, $itself, $data) { if (Test-Path $path) { throw "$path is in the way: remove it first" } }
$Logs = (New-Item $Logs -ItemType Directory -Force).FullName
Start-Transcript "$Logs\transcript.log" | Out-Null
New-Item $place -ItemType Directory | Out-Null
# All users may change what is made in C:\, and there a node with the rights of an administrator writes nothing.
icacls $place /inheritance:r /grant '*S-1-5-18:(OI)(CI)F' '*S-1-5-32-544:(OI)(CI)F' '*S-1-5-32-545:(OI)(CI)RX' | Out-Null
Copy-Item "$Programs\*" $place
$program = "$place\updraft.exe"
$actor = "$place\actor.exe"
$results = [Collections.Generic.List[string]]::new()

# Runs a section. After a failure it saves the access lists, which the next section may remove.
function Test-Section([string] $title, [scriptblock] $steps) {
    Write-Host "-- $title"
    $script:sectionStart = Get-Date
    try {
        & $steps | Out-Host
        $results.Add("ok: $title")
    }
    catch {
        Write-Host "$_`n$($_.ScriptStackTrace)"
        $results.Add("FAILED: ${title}: $_")
        foreach ($path in $data, $apps, $itself) { Invoke-Program icacls "`"$path`" /t /l /c" | Out-Null }
    }
}

function Assert-True($holds, [string] $claim) { if (-not $holds) { throw "this is not true: $claim" } }

# Waits up to three minutes until something is so.
function Wait-Until([string] $claim, [scriptblock] $holds) {
    $end = (Get-Date).AddMinutes(3)
    while (-not (& $holds)) {
        if ((Get-Date) -gt $end) { throw "this does not come true: $claim" }
        Start-Sleep -Milliseconds 200
    }
}

# Starts a program, whose output goes to LOG.out and LOG.err. MORE has further parameters of Start-Process.
function Start-Program([string] $file, [string] $arguments, [string] $log, [hashtable] $more = @{ NoNewWindow = $true }) {
    $process = Start-Process $file $arguments -PassThru -WorkingDirectory $place -RedirectStandardOutput "$log.out" `
        -RedirectStandardError "$log.err" @more
    # Without an open handle, the exit code is lost.
    $process.Handle | Out-Null
    $process
}

# Runs a program, and returns its exit code and output. PowerShell's own call would take any line on stderr for a failure.
function Invoke-Program([string] $file, [string] $arguments, [hashtable] $more = @{ NoNewWindow = $true }) {
    $log = "$place\command-$(Get-Random)"
    $process = Start-Program $file $arguments $log $more
    if (-not $process.WaitForExit(600000)) { $process.Kill(); throw "$file $arguments does not end" }
    $text = (Get-Content "$log.out", "$log.err") -join "`n"
    Remove-Item "$log.out", "$log.err" -ErrorAction Ignore
    Add-Content "$Logs\commands.log" "> $file $arguments ($($process.ExitCode))`n$text"
    [pscustomobject] @{ Code = $process.ExitCode; Text = $text }
}

function Invoke-Checked([string] $file, [string] $arguments) {
    $result = Invoke-Program $file $arguments
    if ($result.Code -ne 0) { throw "$file $arguments ended with $($result.Code): $($result.Text)" }
    $result.Text
}

# Runs a line of cmd as the ordinary user. Its exit code says whether Windows has let it.
function Invoke-User([string] $line) { Invoke-Program cmd.exe "/d /c $line" @{ Credential = $user } }
function Assert-UserCan([string] $line) { Assert-True ((Invoke-User $line).Code -eq 0) "the user can: $line" }
function Assert-UserCannot([string] $line) { Assert-True ((Invoke-User $line).Code -ne 0) "the user cannot: $line" }

# Does what the node advises for a directory that it has not made.
function Confirm-Directory([string] $directory) {
    $arguments = "--data-dir $place\confirm doctor"
    New-Item "$place\confirm" -ItemType Directory -Force | Out-Null
    Set-Content "$place\confirm\updraft.toml" "[[subscriptions]]`nproduct = 'app'`ndirectory = '$directory'"
    Invoke-Checked reg.exe ([regex]::Match((Invoke-Program $program $arguments).Text, 'reg (add [^`]+)').Groups[1].Value)
}

function Invoke-Seed([string] $arguments) { Invoke-Checked $program "--data-dir $place\seed $arguments" }

# Runs msiexec, and returns its exit code. `$installerLog` then names its log.
function Invoke-Installer([string] $arguments) {
    $script:installerLog = "$Logs\msiexec-$(Get-Date -Format HHmmss-fff).log"
    (Start-Process msiexec "$arguments /qn /l*v `"$installerLog`"" -PassThru -Wait).ExitCode
}

function Install-Service([string] $options = "--subscribe editor=$apps\Editor", [string] $join = "$place\editor.ticket") {
    Invoke-Installer "/i $place\installer.msi TICKET=$join OPTIONS=`"$options`""
}

# Removes Updraft and its directories. Unlike Remove-Item, rmdir does not follow junctions.
function Reset-Machine {
    foreach ($installer in 'installer.msi', 'newer.msi') { Invoke-Installer "/x $place\$installer" | Out-Null }
    $directories = @(Get-Item "$data*", $apps, $itself, "$env:ProgramData\Editor" -Force -ErrorAction Ignore)
    foreach ($directory in $directories) { Invoke-Checked cmd.exe "/d /c rmdir /s /q `"$($directory.FullName)`"" | Out-Null }
}

# The text of the events of this section in the application log.
function Get-Events([string] $source = 'Updraft') {
    $events = Get-WinEvent -FilterHashtable @{ LogName = 'Application'; StartTime = $sectionStart } -ErrorAction Ignore
    ($events | Where-Object ProviderName -eq $source | ForEach-Object { $_.Properties.Value }) -join "`n"
}

# Publishes a directory in which two large files are equal. Half a release would be seen.
function Publish-Editor([string] $version, [int] $health = 0, [string] $behaviour = 'runs') {
    $tree = "$place\tree"
    if (Test-Path $tree) { Remove-Item $tree -Recurse }
    New-Item "$tree\deep", "$tree\data" -ItemType Directory | Out-Null
    Set-Content "$tree\data\settings", "$tree\settings.ini" $version
    foreach ($file in 'first', 'deep\last') { Set-Content "$tree\$file" (@($version) * 50000) }
    Copy-Item $actor "$tree\program.exe"
    Set-Content "$tree\behaviour" $behaviour
    Set-Content "$tree\start.cmd" '@echo started'
    Set-Content "$tree\check.cmd" "@exit $health"
    Invoke-Seed "publish $tree --product editor --version $version --platform windows-x86_64 --yes" | Out-Null
}

function Wait-Installed([string] $version, [string] $directory = $data) {
    Wait-Until "$version is installed" {
        (Invoke-Program $program "--data-dir $directory status --json").Text.Contains("`"installed`":`"$version`"")
    }
}

try {
    Test-Section 'the calls of Windows pass their unit tests' { Invoke-Checked "$place\unit-tests.exe" '--nocapture' }
    Test-Section 'the directory of these tests is confirmed' { Confirm-Directory $place }
    Test-Section 'a seed runs' {
        Invoke-Seed 'init --product editor'
        Start-Program $program "--data-dir $place\seed seed --listen /ip4/127.0.0.1/tcp/0 --http off" "$Logs\seed" | Out-Null
        Wait-Until 'the seed is up' { (Get-Content "$Logs\seed.err") -match 'is up' }
        $script:ticket = [regex]::Match((Invoke-Seed 'ticket'), 'updraft1:\S+').Value
        # Windows PowerShell saves it as UTF-16.
        $ticket > "$place\editor.ticket"
    }
    Test-Section 'there is an ordinary user' {
        $password = ConvertTo-SecureString "Aa1-$([guid]::NewGuid())" -AsPlainText -Force
        New-LocalUser updraft-user -Password $password | Out-Null
        Add-LocalGroupMember -SID S-1-5-32-545 -Member updraft-user
        $script:user = [pscredential]::new("$env:COMPUTERNAME\updraft-user", $password)
        Assert-UserCan "type $place\editor.ticket"
        Assert-UserCannot "mkdir $place\planted"
    }
    . "$PSScriptRoot\releases.ps1"
    . "$PSScriptRoot\attacks.ps1"
    . "$PSScriptRoot\service.ps1"
}
finally {
    Get-Process updraft, actor, program -ErrorAction Ignore | Where-Object Path -like "$place\*" | Stop-Process -Force
    Remove-LocalUser updraft-user -ErrorAction Ignore
    foreach ($log in 'Application', 'System') { wevtutil export-log $log "$Logs\$log.evtx" /overwrite:true }
    $results | Tee-Object "$Logs\results.log" | Out-Host
    Stop-Transcript | Out-Null
}
if ($results -like 'FAILED*') { exit 1 }
Write-Host "all passed; these can go: $place, $apps and $data"
exit 0
