// A stand-in for nvidia-smi. It needs the driver's library, and lists the GPUs that it may open.
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>

int nvmlSystemGetDriverVersion(char *version, unsigned size);

int main(void) {
    char version[80];
    nvmlSystemGetDriverVersion(version, sizeof version);
    printf("driver %s:", version);

    const char *paths[] = {"/dev/nvidiactl", "/dev/nvidia0", "/dev/nvidia1"};
    for (unsigned index = 0; index < sizeof paths / sizeof *paths; index++) {
        // The kernel has no driver for them, which it says only if the container may use the device.
        if (open(paths[index], O_RDWR) < 0 && errno == ENXIO) printf(" %s", paths[index]);
    }
    puts("");
}
