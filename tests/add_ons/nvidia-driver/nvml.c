// A stand-in for NVIDIA's management library, with two GPUs. It has the functions that the device plugin and the
// container runtime call. A device's handle is its index plus one.
#include <stdint.h>
#include <stdio.h>
#include <unistd.h>

enum { SUCCESS = 0, INVALID_ARGUMENT = 2, NOT_SUPPORTED = 3, NOT_FOUND = 6, TIMEOUT = 10 };
enum { COUNT = 2 };
#define UUID "GPU-00000000-0000-0000-0000-00000000000%u"

typedef uintptr_t device;
struct memory { unsigned long long total, free, used; };
struct pci { char legacy_bus_id[16]; unsigned domain, bus, device, device_id, subsystem_id; char bus_id[32]; };

int nvmlInit(void) { return SUCCESS; }
int nvmlShutdown(void) { return SUCCESS; }
const char *nvmlErrorString(int error) { return error == NOT_SUPPORTED ? "Not Supported" : "error of the stand-in"; }

int nvmlSystemGetDriverVersion(char *version, unsigned size) {
    snprintf(version, size, "%s", VERSION);
    return SUCCESS;
}

int nvmlDeviceGetCount(unsigned *count) {
    *count = COUNT;
    return SUCCESS;
}

int nvmlDeviceGetHandleByIndex(unsigned index, device *handle) {
    *handle = index + 1;
    return index < COUNT ? SUCCESS : INVALID_ARGUMENT;
}

int nvmlDeviceGetHandleByUUID(const char *uuid, device *handle) {
    unsigned index;
    return sscanf(uuid, UUID, &index) == 1 ? nvmlDeviceGetHandleByIndex(index, handle) : NOT_FOUND;
}

int nvmlDeviceGetIndex(device handle, unsigned *index) {
    *index = handle - 1;
    return SUCCESS;
}

int nvmlDeviceGetMinorNumber(device handle, unsigned *minor) { return nvmlDeviceGetIndex(handle, minor); }

int nvmlDeviceGetUUID(device handle, char *uuid, unsigned size) {
    snprintf(uuid, size, UUID, (unsigned)handle - 1);
    return SUCCESS;
}

int nvmlDeviceGetName(device handle, char *name, unsigned size) {
    snprintf(name, size, "Stand-in");
    return SUCCESS;
}

int nvmlDeviceGetPciInfo(device handle, struct pci *pci) {
    *pci = (struct pci){.bus = 0xe0 + handle};
    snprintf(pci->bus_id, sizeof pci->bus_id, "00000000:%02X:00.0", pci->bus);
    return SUCCESS;
}

int nvmlDeviceGetMemoryInfo(device handle, struct memory *memory) {
    *memory = (struct memory){.total = 1 << 30, .free = 1 << 30};
    return SUCCESS;
}

int nvmlDeviceGetCudaComputeCapability(device handle, int *major, int *minor) {
    *major = 8;
    *minor = 0;
    return SUCCESS;
}

int nvmlDeviceIsMigDeviceHandle(device handle, unsigned *is_mig) {
    *is_mig = 0;
    return SUCCESS;
}

// The plugin prefers GPUs that are close to each other.
int nvmlDeviceGetTopologyCommonAncestor(device first, device second, int *level) {
    *level = 50;
    return SUCCESS;
}

int nvmlDeviceGetMigMode(void) { return NOT_SUPPORTED; }
int nvmlDeviceGetNvLinkState(void) { return NOT_SUPPORTED; }

// The plugin watches for faults, of which there are none.
int nvmlEventSetCreate(void) { return SUCCESS; }
int nvmlEventSetFree(void) { return SUCCESS; }
int nvmlDeviceRegisterEvents(void) { return SUCCESS; }

int nvmlDeviceGetSupportedEventTypes(device handle, unsigned long long *types) {
    *types = ~0ULL;
    return SUCCESS;
}

int nvmlEventSetWait(void *set, void *event, unsigned timeout_ms) {
    usleep(timeout_ms * 1000);
    return TIMEOUT;
}
