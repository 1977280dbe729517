// Makes every system call with invalid arguments, each in a process of its own, and prints its error.
// That tells a call which the kernel has refused from one that seccomp or a missing capability keeps from it.
#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

// Beyond the newest call, so that the answer to an unknown one is compared too.
enum { CALLS = 500 };

// These take no argument that could be invalid, and block, fork or affect others.
static const long SKIPPED[] = {
    SYS_sync, SYS_rt_sigreturn, SYS_vhangup, SYS_clone, SYS_exit, SYS_exit_group,
#ifdef SYS_fork
    SYS_fork, SYS_vfork, SYS_pause,
#endif
};

static int is_skipped(long call) {
  for (unsigned index = 0; index < sizeof SKIPPED / sizeof *SKIPPED; index++) {
    if (SKIPPED[index] == call) return 1;
  }
  return 0;
}

int main(void) {
  for (long call = 0; call < CALLS; call++) {
    if (is_skipped(call)) continue;

    if (fork() == 0) {
      // With all its flags, msgget would make a queue, which the next pod with hostIPC would find.
      long second = call == SYS_msgget ? 0 : -1;

      alarm(5);
      _exit(syscall(call, -1L, second, -1L, -1L, -1L, -1L) == -1 ? errno : 0);
    }

    int status;
    wait(&status);
    if (WIFEXITED(status)) printf("call %ld: %d\n", call, WEXITSTATUS(status));
    else printf("call %ld: signal %d\n", call, WTERMSIG(status));
  }
  return 0;
}
