# A part of `on-windows.ps1`: a peer in a terminal installs releases.

$app = "$place\app"
$own = "$place\peer"

function Start-Peer { $script:peer = Start-Program $program "--data-dir $own peer" "$Logs\peer-$(Get-Date -Format HHmmss-fff)" }
function Stop-Peer { if ($peer -and -not $peer.HasExited) { $peer.Kill(); $peer.WaitForExit() } }

# The version that `current` leads to.
function Get-Whole {
    $tree = @((Get-Item "$app\current").Target)[0]
    $hashes = @('first', 'deep\last' | ForEach-Object { (Get-FileHash "$tree\$_").Hash } | Select-Object -Unique)
    $version = Get-Content "$tree\first" -TotalCount 1
    Assert-True ($hashes.Count -eq 1 -and (Get-Item "$tree\first").Length -eq 50000 * ($version.Length + 2)) "$tree is whole"
    $version
}

Test-Section '`current` is a junction to the release' {
    New-Item $own -ItemType Directory | Out-Null
    Set-Content "$own\updraft.toml" @"
ticket = "$ticket"
listen = ["/ip4/127.0.0.1/tcp/0"]

[[subscriptions]]
product = "editor"
directory = '$app'
shared = ["data/", "settings.ini"]
activate = ["./start.cmd"]
health = { command = ["./check.cmd"], interval = "100ms", probation = "1s" }
"@
    Publish-Editor 1.0.0
    Start-Peer
    Wait-Installed 1.0.0 $own
    Assert-True ((Get-Item "$app\current").LinkType -eq 'Junction') '`current` is a junction'
}

Test-Section 'a release is installed while a program of the one before runs' {
    $script:running = Start-Program "$app\current\program.exe" 'squat' "$Logs\running"
    Publish-Editor 1.1.0
    Wait-Installed 1.1.0 $own
}

Test-Section 'releases share a directory and a file, which users read through `current`' {
    foreach ($file in 'data\settings', 'settings.ini') {
        Assert-True ((Invoke-User "type $app\current\$file").Text -eq '1.0.0') "$file is that of the first release"
    }
}

Test-Section 'users write in a shared directory that is opened to them, and updates go on' {
    Assert-UserCannot "mkdir $app\current\data\own"
    Invoke-Checked icacls "$app\shared\data /grant *S-1-5-32-545:(OI)(CI)M"
    Assert-UserCan "mkdir $app\current\data\own"
    Publish-Editor 1.1.1
    Wait-Installed 1.1.1 $own
}

Test-Section 'a release that is not healthy is rolled back' {
    $before = Get-Whole
    Publish-Editor 1.2.0 3
    Wait-Until 'the log says so' { (Get-Content "$Logs\peer-*.err") -match 'rolled back from 1\.2\.0' }
    Assert-True ((Get-Whole) -eq $before) 'the release before is back'
}

Test-Section "a release is whole after each of $Kills kills" {
    foreach ($number in 1..$Kills) {
        Publish-Editor "2.$number.0"
        Start-Sleep -Milliseconds (Get-Random 1000)
        Stop-Peer
        Get-Whole | Out-Null
        Start-Peer
    }
    Wait-Installed "2.$Kills.0" $own
}

Test-Section 'a release stays while a program of it runs' {
    Assert-True (-not $running.HasExited -and (Test-Path "$app\releases\1.0.0-*\program.exe")) 'the first release is there'
    $running.Kill()
}
Stop-Peer
