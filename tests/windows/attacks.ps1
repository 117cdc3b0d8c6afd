# A part of `on-windows.ps1`: an ordinary user tries to become the system, to read secrets, and to stop updates.

# A directory that only administrators can write. A check that follows links takes a junction to it for safe.
$bait = (New-Item "$place\bait" -ItemType Directory).FullName
function Assert-BaitUnused { Assert-True (-not (Get-ChildItem $bait -Force)) 'nothing was written through the junction' }

# Fails unless the installer has refused a path, has said why, and has left no service.
function Assert-Refused([int] $code, [string] $path) {
    Assert-True ($code -eq 1603) "the installer fails, and does not end with $code"
    Assert-True ((Get-Events).Contains("$path ")) "the event log names $path"
    Assert-True (-not (Get-Service Updraft -ErrorAction Ignore)) 'there is no service'
}

Test-Section 'there is a release for the service' { Publish-Editor 3.0.0 }

Test-Section 'a junction of the user above the install directory is refused' {
    Reset-Machine
    Assert-UserCan "mklink /j $apps $bait"
    Assert-Refused (Install-Service) $apps
    Assert-BaitUnused
}

Test-Section 'a junction of the user in place of the data directory is moved aside' {
    Reset-Machine
    Assert-UserCan "mklink /j $data $bait"
    Assert-True ((Install-Service) -eq 0) 'the installer succeeds'
    Wait-Installed 3.0.0
    Assert-True (-not (Get-Item $data).LinkType) 'the data directory is no link'
    Assert-BaitUnused
}

Test-Section 'a data directory with settings of the user is moved aside' {
    Reset-Machine
    Assert-UserCan "mkdir $data && echo site = 'planted'> $data\updraft.toml"
    Assert-True ((Install-Service) -eq 0) 'the installer succeeds'
    Assert-True (-not (Select-String planted "$data\updraft.toml")) 'the settings are new'
}

Test-Section 'settings of the user are refused in a directory that an administrator has taken over' {
    Reset-Machine
    Assert-UserCan "mkdir $data && echo site = 'planted'> $data\updraft.toml"
    Invoke-Checked takeown "/a /f $data"
    Assert-Refused (Install-Service) "$data\updraft.toml"
}

Test-Section 'a directory of the system that the user has moved there is refused' {
    Reset-Machine
    # As an installer leaves it in the profile of a user.
    $loot = (New-Item "$place\profile\loot" -ItemType Directory).FullName
    Set-Content "$loot\updraft.toml" ''
    Invoke-Checked icacls "$place\profile /grant updraft-user:(OI)(CI)F"
    Assert-UserCan "echo site = 'planted'> $loot\updraft.toml && move $loot $data"
    Assert-Refused (Install-Service) $data
}

Test-Section 'a directory of the system that the user has moved to the place of the install directories is refused' {
    Reset-Machine
    $loot = (New-Item "$place\profile\apps" -ItemType Directory -Force).FullName
    # The directory has the access list that the node would give it. Its parent lets the user move it.
    Invoke-Checked icacls "$loot /inheritance:r /grant *S-1-5-18:(OI)(CI)F *S-1-5-32-544:(OI)(CI)F *S-1-5-32-545:(OI)(CI)RX"
    Invoke-Checked icacls "$place\profile /grant updraft-user:F"
    Assert-UserCan "move $loot $apps"
    Assert-Refused (Install-Service) $apps
}

Test-Section 'an install directory in which the user has made `current` is refused' {
    Reset-Machine
    $directory = (New-Item "$env:ProgramData\Editor" -ItemType Directory).FullName
    Assert-UserCan "mklink /j $directory\current $bait"
    Assert-Refused (Install-Service "--subscribe editor=$directory") $directory
    # An administrator closes the directory, and overlooks the junction.
    Invoke-Checked icacls "$directory /inheritance:r /grant *S-1-5-18:(OI)(CI)F *S-1-5-32-544:(OI)(CI)F"
    Confirm-Directory $directory
    Install-Service "--subscribe editor=$directory" | Out-Null
    Wait-Until 'the service refuses `current`' { (Get-Events).Contains("$directory\current belongs to") }
    Assert-True (-not (Test-Path "$directory\releases\*")) 'nothing is installed'
}

Test-Section 'a failed installer leaves nothing behind, and no log has the ticket' {
    Reset-Machine
    # This machine does not have the address.
    Assert-True ((Install-Service '--assigned --listen /ip4/192.0.2.1/tcp/7000' $ticket) -eq 1603) 'the installer fails'
    Assert-True ((Get-Events) -match 'the installer could not set up this machine') 'the event log says why'
    $left = @(Get-Service Updraft -ErrorAction Ignore) + @(Get-NetFirewallRule -DisplayName Updraft -ErrorAction Ignore) +
        @(Get-Item "$data\updraft.toml", "$itself\updraft.exe" -ErrorAction Ignore)
    Assert-True (-not $left) "nothing is left, such as $left"
    Assert-True (-not (Get-Content $installerLog -Raw).Contains($ticket)) 'the log of the installer has no ticket'
    Assert-True (-not "$(Get-Events) $(Get-Events MsiInstaller)".Contains($ticket)) 'the event log has no ticket'
}

Test-Section 'the user reads no secret and changes nothing of the service' {
    Reset-Machine
    Assert-True ((Install-Service) -eq 0) 'the installer succeeds'
    Wait-Installed 3.0.0
    Assert-UserCan "type $apps\Editor\current\start.cmd"
    foreach ($file in 'node.key', 'updraft.toml', 'control.sock') { Assert-UserCannot "type $data\$file" }
    foreach ($path in $data, $apps, "$apps\Editor", "$apps\Editor\current", $itself, "$itself\updates") {
        Assert-UserCannot "mkdir `"$path\planted`""
    }
    Assert-UserCannot "ren $apps Other"
    Assert-UserCannot "ren $apps\Editor\current other"
}

Test-Section 'a data directory that was opened to users is private again after a restart' {
    Invoke-Checked icacls "$data /grant *S-1-5-32-545:(OI)(CI)RX"
    Assert-UserCan "type $data\node.key"
    Restart-Service Updraft
    Wait-Installed 3.0.0
    Assert-UserCannot "type $data\node.key"
}

Test-Section 'the name of the event of 0.1.0 does not block the node' {
    $launcher = (Get-CimInstance Win32_Service -Filter "Name='Updraft'").ProcessId
    $squatter = Start-Program $actor "squat Global\updraft-reload-$launcher" "$Logs\squatter" @{ Credential = $user }
    Wait-Until 'the user has the name' { (Get-Content "$Logs\squatter.out") -match 'ready' }
    Get-CimInstance Win32_Process -Filter "ParentProcessId=$launcher AND Name='updraft.exe'" |
        ForEach-Object { Stop-Process -Id $_.ProcessId -Force }
    Wait-Until 'the node starts again' { (Get-Events) -match 'is up' }
    Invoke-Checked sc.exe 'control Updraft paramchange'
    Wait-Until 'it reloads' { (Get-Events) -match 'configuration read again' }
    $squatter.Kill()
}
