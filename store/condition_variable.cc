// GCC 12 gave this function a new symbol version, GLIBCXX_3.4.30, and RocksDB needs nothing else that
// the libstdc++ of RHEL 9 lacks. A static libstdc++ would not help: Debian 12's needs glibc 2.36.
// With a later GCC, RocksDB needs more, and build.rs links that compiler's libstdc++ statically.

#include <condition_variable>

#if defined(_GLIBCXX_RELEASE) && _GLIBCXX_RELEASE >= 12

#include <pthread.h>

// Weak, so that a static libstdc++ may still bring its own.
__attribute__((weak)) void std::condition_variable::wait(std::unique_lock<std::mutex>& lock) {
    pthread_cond_wait(native_handle(), lock.mutex()->native_handle());
}

#endif
