/*
 * Plays the other programs of a machine, for the tests in Wine and on Windows:
 *
 *   actor service DIR    a service that behaves as the first letter of DIR\current\behaviour says: it [r]uns, [h]angs
 *                        while it starts, or is [s]tuck when it stops. It appends that letter to DIR.log.
 *   actor reload NAME    asks a service to reload, which the sc of Wine cannot
 *   actor squat NAME...  takes the names of kernel objects, and keeps them
 *   actor scan DIR NAME  holds each new DIR\*\NAME for two seconds, as a virus scanner does
 *   actor detach         leaves a process running that has inherited the output pipes
 *   actor advfirewall ... stands in for netsh, and appends its command line to C:\netsh.log
 */
#include <stdio.h>
#include <string.h>
#include <windows.h>

#define LIFETIME_MS 600000

static SERVICE_STATUS_HANDLE service;
static char behaviour;
static const char *install_directory;

static void report(DWORD state)
{
    SERVICE_STATUS status = {SERVICE_WIN32_OWN_PROCESS, state, state == SERVICE_RUNNING ? SERVICE_ACCEPT_STOP : 0};
    status.dwWaitHint = LIFETIME_MS;
    SetServiceStatus(service, &status);
}

static void WINAPI on_control(DWORD control)
{
    if (control == SERVICE_CONTROL_STOP && behaviour != 'h')
        report(behaviour == 's' ? SERVICE_STOP_PENDING : SERVICE_STOPPED);
}

static void WINAPI serve(DWORD count, char **arguments)
{
    char path[2 * MAX_PATH], release[MAX_PATH] = "current";
    /* Without junctions, `current` is a file that names the release. */
    snprintf(path, sizeof path, "%s\\current", install_directory);
    FILE *file = fopen(path, "r");
    if (file) {
        fgets(release, sizeof release, file);
        fclose(file);
    }
    snprintf(path, sizeof path, "%s\\%s\\behaviour", install_directory, release);
    file = fopen(path, "r");
    behaviour = (char)fgetc(file);
    fclose(file);
    snprintf(path, sizeof path, "%s.log", install_directory);
    file = fopen(path, "a");
    fputc(behaviour, file);
    fclose(file);
    service = RegisterServiceCtrlHandlerA("", on_control);
    report(behaviour == 'h' ? SERVICE_START_PENDING : SERVICE_RUNNING);
}

static void scan(const char *directory, const char *name)
{
    char path[2 * MAX_PATH];
    WIN32_FIND_DATAA entry;
    for (;; Sleep(5)) {
        snprintf(path, sizeof path, "%s\\*", directory);
        HANDLE entries = FindFirstFileA(path, &entry);
        if (entries == INVALID_HANDLE_VALUE)
            continue;
        do {
            snprintf(path, sizeof path, "%s\\%s\\%s", directory, entry.cFileName, name);
            HANDLE file = CreateFileA(path, GENERIC_READ, FILE_SHARE_READ, NULL, OPEN_EXISTING, 0, NULL);
            if (file != INVALID_HANDLE_VALUE) {
                puts("held");
                fflush(stdout);
                Sleep(2000);
                ExitProcess(0);
            }
        } while (FindNextFileA(entries, &entry));
        FindClose(entries);
    }
}

int main(int count, char **arguments)
{
    const char *role = count > 1 ? arguments[1] : "";
    if (!strcmp(role, "service") && count == 3) {
        SERVICE_TABLE_ENTRYA table[] = {{"", serve}, {NULL, NULL}};
        install_directory = arguments[2];
        return !StartServiceCtrlDispatcherA(table);
    }
    if (!strcmp(role, "reload") && count == 3) {
        SERVICE_STATUS status;
        SC_HANDLE other = OpenServiceA(OpenSCManagerA(NULL, NULL, SC_MANAGER_CONNECT), arguments[2], SERVICE_PAUSE_CONTINUE);
        return !ControlService(other, SERVICE_CONTROL_PARAMCHANGE, &status);
    }
    if (!strcmp(role, "scan") && count == 4) {
        puts("ready");
        fflush(stdout);
        scan(arguments[2], arguments[3]);
    }
    if (!strcmp(role, "detach")) {
        char program[MAX_PATH], line[] = "actor squat";
        STARTUPINFOA start = {sizeof start, .dwFlags = STARTF_USESTDHANDLES};
        PROCESS_INFORMATION child;
        start.hStdError = GetStdHandle(STD_ERROR_HANDLE);
        GetModuleFileNameA(NULL, program, sizeof program);
        return !CreateProcessA(program, line, NULL, NULL, TRUE, 0, NULL, "C:\\", &start, &child);
    }
    if (!strcmp(role, "advfirewall"))
        return fprintf(fopen("C:\\netsh.log", "a"), "%s\n", GetCommandLineA()) < 0;
    if (strcmp(role, "squat"))
        return 2;
    for (int at = 2; at < count; at++)
        if (!CreateMutexA(NULL, FALSE, arguments[at]))
            return 1;
    puts("ready");
    fflush(stdout);
    Sleep(LIFETIME_MS);
    return 0;
}
