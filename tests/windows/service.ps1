# A part of `on-windows.ps1`: the commands of the page, the installer, the service and the firewall.

function Get-Rules { @(Get-NetFirewallRule -DisplayName Updraft -ErrorAction Ignore) }
function Get-Ports { (Get-Rules | Get-NetFirewallPortFilter | ForEach-Object LocalPort | Sort-Object -Unique) -join ' ' }
function Get-FirewallFinding { [regex]::Match((Invoke-Program $program 'doctor --json').Text, '"firewall","level":"(\w+)').Groups[1].Value }

# Writes the settings that the installer has made, between two texts, and restarts the service.
function Set-Settings([string] $before = '', [string] $after = '') {
    Set-Content "$data\updraft.toml" "$before`n$settings`n$after"
    Restart-Service Updraft
}

Test-Section 'the first commands of the page make a service that installs a release' {
    Reset-Machine
    Publish-Editor 4.0.0
    $page = Get-Content "$PSScriptRoot\..\..\docs\how-to\install-on-windows.md" -Raw
    $commands = [regex]::Match($page, '(?s)```powershell(.*?)```').Groups[1].Value
    $folder = (New-Item "$place\with a space" -ItemType Directory).FullName
    Copy-Item "$place\editor.ticket" $folder
    Copy-Item "$place\installer.msi" "$folder\$([regex]::Match($commands, 'updraft-\S+?\.msi').Value)"
    Push-Location $folder
    try { $code = & ([scriptblock]::Create($commands)) } finally { Pop-Location }
    Assert-True ($code -eq 0) "the commands print 0, and not $code"
    Wait-Installed 4.0.0
    Assert-True ((Get-Service Updraft).StartType -eq 'Automatic') 'the service starts with Windows'
    Assert-True ((Get-Item "$itself\updraft.exe").VersionInfo.ProductName -eq 'Updraft') 'the program has a version resource'
    $script:settings = Get-Content "$data\updraft.toml" -Raw
}

Test-Section 'the firewall allows the program at its ports, and in public networks only for the local subnet' {
    Assert-True ((Get-Rules).Count -eq 4 -and (Get-Ports) -eq '4880') 'there are four rules for port 4880'
    foreach ($rule in Get-Rules) {
        $from = if ("$($rule.Profile)" -eq 'Public') { 'LocalSubnet' } else { 'Any' }
        Assert-True (($rule | Get-NetFirewallAddressFilter).RemoteAddress -eq $from) "$($rule.Profile) allows $from"
        Assert-True (($rule | Get-NetFirewallApplicationFilter).Program -eq "$itself\updraft.exe") 'it names the program'
    }
    Assert-True ((Get-FirewallFinding) -eq 'ok') 'the doctor finds the rules'
}

Test-Section 'the rules follow the settings, and the doctor misses one that is switched off' {
    Set-Settings 'listen = ["/ip4/0.0.0.0/tcp/4881"]'
    Wait-Until 'the rules are for the new port' { (Get-Ports) -eq '4881' -and (Get-Rules).Count -eq 2 }
    (Get-Rules)[0] | Disable-NetFirewallRule
    Assert-True ((Get-FirewallFinding) -eq 'warning') 'the doctor warns'
    Set-Settings
    Wait-Until 'the doctor finds the rules' { (Get-FirewallFinding) -eq 'ok' }
}

Test-Section 'an administrator opens the data directory in Explorer, and saves the settings' {
    # Explorer's button and an editor do this.
    $me = [Security.Principal.WindowsIdentity]::GetCurrent().User
    Invoke-Checked icacls "$data /grant *${me}:(OI)(CI)F /t"
    Invoke-Checked icacls "$data\updraft.toml /setowner *$me"
    Publish-Editor 4.1.0
    Wait-Installed 4.1.0
    Restart-Service Updraft
    Wait-Installed 4.1.0
}

Test-Section 'the node stops in order, and the event log shows its messages as text' {
    Restart-Service Updraft
    Wait-Until 'the node says that it stops' { (Get-Events) -match '(?m)^stopping' }
    Wait-Until 'an event has a message' { (Get-WinEvent -ProviderName Updraft -MaxEvents 100).Message -match 'is up' }
}

Test-Section 'Windows starts the service again after a crash' {
    $process = (Get-CimInstance Win32_Service -Filter "Name='Updraft'").ProcessId
    Stop-Process -Id $process -Force
    Wait-Until 'it has another process' { (Get-CimInstance Win32_Service -Filter "Name='Updraft'").ProcessId -notin 0, $process }
}

Test-Section 'a rollback ends a service that hangs while it starts or stops' {
    New-Service Actor -BinaryPathName "$apps\Editor\current\program.exe service $apps\Editor" -StartupType Manual | Out-Null
    try {
        Set-Settings '' "restart = `"Actor`"`nactivate_timeout = `"10s`""
        Publish-Editor 5.0.0 0 'stuck'
        Wait-Installed 5.0.0
        Publish-Editor 5.1.0 0 'hangs'
        Wait-Until 'the release before runs again' {
            "$(Get-Content "$apps\Editor.log")" -match 'shs$' -and (Get-Service Actor).Status -eq 'Running'
        }
    }
    finally {
        Invoke-Program taskkill '/f /fi "SERVICES eq Actor"' | Out-Null
        Invoke-Program sc.exe 'delete Actor' | Out-Null
    }
}

# Publishes a program as a version of Updraft. Nothing reads what comes after its end.
function Publish-Itself([string] $version, [string] $file) {
    $tree = (New-Item "$place\itself-$version" -ItemType Directory).FullName
    Copy-Item $file "$tree\updraft.exe"
    [IO.File]::AppendAllText("$tree\updraft.exe", $version)
    Invoke-Seed "publish $tree --product updraft --version $version --platform windows-x86_64 --yes" | Out-Null
}
function Get-Starts { "$(Get-Content "$itself\updates\launch.json" -ErrorAction Ignore)" }

Test-Section 'the service updates itself, though `activate` has left a program running' {
    Set-Settings '' "activate = ['$actor', 'detach']"
    Publish-Editor 6.0.0
    Wait-Installed 6.0.0
    Publish-Itself 99.0.0 $program
    Wait-Until 'the new version is good' { (Get-Starts) -match '"good":"99\.0\.0-' }
    Assert-True ((Get-Events) -notmatch 'did not answer on its control socket') 'the old version has exited by itself'
    Assert-True ((Get-Rules | Get-NetFirewallApplicationFilter).Program -like '*\99.0.0-*') 'the rules name the new version'
}

Test-Section 'the service rolls back a version of itself that does not start' {
    Publish-Itself 99.1.0 "$place\editor.ticket"
    Wait-Until 'it is rolled back' { (Get-Starts) -match '^\{"release":"99\.0\.0-.*"failure":\{"release":"99\.1\.0-' }
}

Test-Section 'a newer installer keeps the service, and needs no restart of the machine' {
    $code = Invoke-Installer "/i $place\newer.msi"
    Assert-True ($code -eq 0) "the installer ends with 0, and not with $code"
    Wait-Installed 6.0.0
}

Test-Section 'Updraft is removed, but for its data' {
    $code = Invoke-Installer "/x $place\newer.msi"
    Assert-True ($code -eq 0) "the installer ends with 0, and not with $code"
    $left = @(Get-Service Updraft -ErrorAction Ignore) + @(Get-Rules) + @(Get-Item $itself -ErrorAction Ignore)
    Assert-True (-not $left) "nothing is left, such as $left"
    Assert-True ([Environment]::GetEnvironmentVariable('Path', 'Machine') -notlike "*$itself*") 'PATH is as it was'
    Assert-True (Test-Path "$data\node.key") 'its key is there'
}
