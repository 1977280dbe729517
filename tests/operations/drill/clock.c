// Preloaded by clock.rs: shifts the wall clock by the seconds in OFFSET_FILE, which may change.
//
// gettimeofday stays right. C libraries derive deadlines from it that the kernel compares with the
// real clock.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const int64_t *offset_s;
static __typeof__(clock_gettime) *of_libc;

__attribute__((constructor)) static void map_offset(void) {
    int file = open(OFFSET_FILE, O_RDONLY | O_CLOEXEC);
    offset_s = mmap(NULL, sizeof(int64_t), PROT_READ, MAP_SHARED, file, 0);
    if (offset_s == MAP_FAILED)
        abort();
    close(file);

    of_libc = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    // The allocator asks before any constructor has run.
    if (of_libc == NULL)
        return syscall(SYS_clock_gettime, clock, time);

    if (of_libc(clock, time) != 0)
        return -1;
    if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)
        time->tv_sec += __atomic_load_n(offset_s, __ATOMIC_RELAXED);
    return 0;
}
