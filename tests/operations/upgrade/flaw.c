// Gives a release a flaw. If the last 32 bytes of the running program are "PART dies" or
// "PART hangs", padded with spaces, then its child process PART does just that.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <spawn.h>
#include <string.h>
#include <unistd.h>

#define MARK_BYTES 32

int posix_spawnp(pid_t *pid, const char *file, const posix_spawn_file_actions_t *actions,
                 const posix_spawnattr_t *attributes, char *const words[], char *const variables[]) {
    char mark[MARK_BYTES + 1] = "";
    int program = open("/proc/self/exe", O_RDONLY | O_CLOEXEC);
    if (pread(program, mark, MARK_BYTES, lseek(program, -MARK_BYTES, SEEK_END)) < 0) mark[0] = 0;
    close(program);

    char *rest;
    const char *part = strtok_r(mark, " ", &rest);
    const char *flaw = strtok_r(NULL, " ", &rest);
    if (flaw && words[1] && strcmp(words[1], part) == 0) {
        char *const dying[] = {"false", NULL};
        char *const hanging[] = {"sleep", "1000", NULL};
        int hangs = strcmp(flaw, "hangs") == 0;
        return posix_spawn(pid, hangs ? "/bin/sleep" : "/bin/false", actions, attributes,
                           hangs ? hanging : dying, variables);
    }

    __typeof__(posix_spawnp) *real = dlsym(RTLD_NEXT, "posix_spawnp");
    return real(pid, file, actions, attributes, words, variables);
}
